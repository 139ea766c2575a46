"""The locks of redis-py, python-redis-lock, walrus and pottery: processes at several nodes compete for them.

Each kind of lock guards a file, in which its holder finds the name of no other.
"""

import itertools
import os
from pathlib import Path

import pottery
import redis_lock
import walrus
from ledger import IS_WORKER, URL, done, numbers
from redis import Redis

HELD_S = 10  # when the holder ends over an error
client, database = Redis.from_url(URL), walrus.Database.from_url(URL)
LOCKS = (
    lambda: client.lock("first", timeout=HELD_S, sleep=0.002),
    lambda: redis_lock.Lock(client, "second", expire=HELD_S),
    lambda: database.lock("third", ttl=HELD_S * 1000),
    lambda: pottery.Redlock(key="fourth", masters={client}, auto_release_time=HELD_S),
)


def hold(turn):
    kind = turn % len(LOCKS)
    guarded = Path(f"{os.environ['LEDGER']}.{kind}")
    with LOCKS[kind]():
        guarded.write_text(str(os.getpid()))
        client.ping()
        assert guarded.read_text() == str(os.getpid())


if IS_WORKER:
    for turn in itertools.count():
        hold(turn)
        client.blpop("never", 0.005)  # else the producer hardly ever gets one
else:
    ids, last = pottery.NextID(masters={client}), 0
    for number in numbers():
        hold(number)
        assert last < (last := next(ids))
        done(number)
