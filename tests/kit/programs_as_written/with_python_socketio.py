"""python-socketio: what one server emits, the other hands to its clients."""

import signal
import time

import socketio
from ledger import IS_WORKER, URL, done, numbers
from redis import Redis


class Listening(socketio.RedisManager):
    def _handle_emit(self, message):
        data = message["data"]
        done(data[0] if isinstance(data, list) else data)


if IS_WORKER:
    socketio.Server(client_manager=Listening(URL)).manager.initialize()
    signal.pause()
else:
    while not Redis.from_url(URL).pubsub_channels("socketio"):
        time.sleep(0.05)
    emitter = socketio.RedisManager(URL, write_only=True)
    for number in numbers():
        emitter.emit("job", number)
