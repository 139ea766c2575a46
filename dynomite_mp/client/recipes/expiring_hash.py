"""A hash whose fields expire, in Dyno's layout: `{name}`, and `_metadata:{name}` with the second at which each does."""

from typing import Any, Final

import redis
from redis.typing import EncodableT, FieldT

WITHOUT_OLD: Final = """
local now = tonumber(redis.call('TIME')[1])
for _, field in ipairs(redis.call('ZRANGEBYSCORE', KEYS[2], 0, now)) do
    redis.call('HDEL', KEYS[1], field)
    redis.call('ZREM', KEYS[2], field)
end
"""
SCRIPTS: Final = {
    "set": "redis.call('ZADD', KEYS[2], now + ARGV[3], ARGV[1]) return redis.call('HSET', KEYS[1], ARGV[1], ARGV[2])",
    "get": "return redis.call('HGET', KEYS[1], ARGV[1])",
    "all": "return redis.call('HGETALL', KEYS[1])",
    "delete": "redis.call('ZREM', KEYS[2], ARGV[1]) return redis.call('HDEL', KEYS[1], ARGV[1])",
    "ttl": "local at = redis.call('ZSCORE', KEYS[2], ARGV[1]) return at and at - now",
}


class ExpiringHash:
    def __init__(self, client: redis.Redis, name: str) -> None:
        self._keys = [f"{{{name}}}", f"_metadata:{{{name}}}"]
        self._scripts = {word: client.register_script(WITHOUT_OLD + text) for word, text in SCRIPTS.items()}

    def set(self, field: FieldT, value: EncodableT, ttl_s: int) -> bool:
        """Whether the field is new."""
        return bool(self._run("set", field, value, ttl_s))

    def get(self, field: FieldT) -> Any:
        return self._run("get", field)

    def items(self) -> dict[Any, Any]:
        flat = self._run("all")
        return dict(zip(flat[::2], flat[1::2], strict=True))

    def delete(self, field: FieldT) -> bool:
        return bool(self._run("delete", field))

    def ttl_s(self, field: FieldT) -> int | None:
        left = self._run("ttl", field)
        return None if left is None else int(left)

    def _run(self, word: str, *args: EncodableT) -> Any:
        return self._scripts[word](self._keys, args)
