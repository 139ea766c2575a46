"""Writes a Redis value element by element, for a datastore that does not accept it in one piece.

datastore.redis.dialect reads the elements.
"""

from typing import Final

from dynomite_mp.datastore.question import Value
from dynomite_mp.protocol.redis.requests import request

JOINED: Final[dict[bytes, tuple[bytes, bytes, int]]] = {
    b"list": (b"RPUSH", b"LLEN", 1),
    b"set": (b"SADD", b"SCARD", 1),
    b"zset": (b"ZADD", b"ZCARD", 2),
    b"hash": (b"HSET", b"HLEN", 2),
}
"""For each type: the command that adds elements, the command that counts them, and the words per element."""
PART_BYTES: Final = 1 << 19
GATHERING: Final = b"dynomite-mp: on its way: "
GATHERING_MS: Final = 60_000
JOIN: Final = """if redis.call(ARGV[1], KEYS[1]) ~= tonumber(ARGV[2]) then
    return redis.error_reply('ERR only parts of the value have been taken')
end
redis.call('RENAME', KEYS[1], KEYS[2])
if tonumber(ARGV[3]) < 0 then return redis.call('PERSIST', KEYS[2]) end
return redis.call('PEXPIREAT', KEYS[2], ARGV[3])"""


def joined(key: bytes, value: Value) -> list[bytes]:
    """Return commands that build the value under a temporary key, and rename it to `key` when it is complete."""
    add, count, words = JOINED[value.kind]
    aside = GATHERING + key
    commands = [request("DEL", aside)]
    part: list[bytes] = []
    size = 0
    for start in range(0, len(value.elements), words):
        element = value.elements[start : start + words]
        part += element if value.kind != b"zset" else element[::-1]  # ZADD takes the score first
        size += sum(map(len, element))
        if size >= PART_BYTES or start + words >= len(value.elements):
            commands += [request(add, aside, *part), request("PEXPIRE", aside, GATHERING_MS)]
            part, size = [], 0
    total = len(value.elements) // words
    return [*commands, request("EVAL", JOIN, 2, aside, key, count, total, value.expires_ms)]
