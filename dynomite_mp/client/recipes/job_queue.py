"""A queue as that of dyno-queues: messages with an id, a delay and a priority, which come again unless acknowledged.

    push --> waiting (by when it is due) --pop--> taken (by when it comes again) --ack--> gone
"""

from typing import Any, Final

import redis
from redis.typing import EncodableT

PRIORITIES: Final = 100
NOW: Final = "local time = redis.call('TIME') local now = time[1] * 1000 + math.floor(time[2] / 1000)\n"
SCRIPTS: Final = {
    "push": """
        if redis.call('HSETNX', KEYS[3], ARGV[1], ARGV[2]) == 0 then return 0 end
        return redis.call('ZADD', KEYS[1], string.format('%d.%02d', now + ARGV[3], ARGV[4]), ARGV[1])""",
    "pop": """
        for _, id in ipairs(redis.call('ZRANGEBYSCORE', KEYS[2], 0, now, 'LIMIT', 0, ARGV[1])) do
            redis.call('ZREM', KEYS[2], id)
            redis.call('ZADD', KEYS[1], 0, id)
        end
        local found, due = {}, string.format('(%d', now + 1)
        for _, id in ipairs(redis.call('ZRANGEBYSCORE', KEYS[1], 0, due, 'LIMIT', 0, ARGV[1])) do
            redis.call('ZREM', KEYS[1], id)
            redis.call('ZADD', KEYS[2], string.format('%d', now + ARGV[2]), id)
            found[#found + 1] = {id, redis.call('HGET', KEYS[3], id)}
        end
        return found""",
    "ack": """
        if redis.call('ZREM', KEYS[2], ARGV[1]) == 0 then return 0 end
        return redis.call('HDEL', KEYS[3], ARGV[1])""",
}


class JobQueue:
    def __init__(self, client: redis.Redis, name: str, ack_within_s: float = 60.0) -> None:
        self._client = client
        self._keys = [f"{{{name}}}.{part}" for part in ("QUEUE", "UNACK", "MESSAGE")]
        self._ack_within_ms = round(ack_within_s * 1000)
        self._scripts = {word: client.register_script(NOW + text) for word, text in SCRIPTS.items()}

    def push(self, message_id: str, payload: EncodableT, delay_s: float = 0.0, priority: int = 0) -> bool:
        """False: one with that id is there. Of those that are due in one millisecond the lowest priority is first."""
        if not 0 <= priority < PRIORITIES:
            raise ValueError(f"priority is {priority}; it has to be from 0 to {PRIORITIES - 1}")
        return bool(self._scripts["push"](self._keys, [message_id, payload, round(delay_s * 1000), priority]))

    def pop(self, count: int = 1) -> list[tuple[Any, Any]]:
        """Ids and payloads; it does not wait."""
        return [tuple(one) for one in self._scripts["pop"](self._keys, [count, self._ack_within_ms])]

    def ack(self, message_id: str | bytes) -> bool:
        """False: it is not taken, as it has been acknowledged or waits again."""
        return bool(self._scripts["ack"](self._keys, [message_id]))

    def size(self) -> int:
        """With those that are taken."""
        return self._client.hlen(self._keys[2])
