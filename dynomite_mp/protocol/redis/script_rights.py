"""Enforces the ACL rules of restricted users in scripts. Only the datastore sees a script's calls, so it checks them.

    the client's node   limited(user, script)   one request of a transaction, with the user's rules
    the keys' leader    Rights.around           within MULTI: create a user with these rules, run the script, delete it
    other replicas      the same, for a script whose calls an earlier release has not recorded

Invariant: even after a failure, the script has no more rights than its user. A datastore that does not let the node
create users refuses the whole transaction. A rule that the datastore does not know leaves a user with no rights.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from dynomite_mp.protocol.redis.acl import ANY, User
from dynomite_mp.protocol.redis.replies import array_of, elements_of, error_line, is_error
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.transactions import words_of

LIMITED: Final = b"DYNO:LIMITED"
HEAD: Final = request(LIMITED, b"", b"").partition(LIMITED)[0] + LIMITED
NAME: Final = b"dynomite-mp:script"
# The node needs these commands. A script can call only ECHO of them, which script_notes needs.
OF_THE_NODE: Final = (b"+eval", b"+acl", b"+echo")
BEFORE, AFTER = 3, 2  # numbers of requests before and after a script


def limited(user: User, words: Sequence[bytes]) -> bytes:
    keys = [b"~*"] if ANY in user.writable else user.key_rules
    channels = [b"&*"] if ANY in user.channels else user.channel_rules
    rules = *keys, *channels, *user.command_rules, *OF_THE_NODE, b"+" + words[0].lower()
    return closed(b" ".join(rules), request(*words))


def closed(rules: bytes, asked: bytes) -> bytes:
    return request(LIMITED, rules, asked)


def opened(asked: bytes) -> tuple[bytes, bytes]:
    """Return the ACL rules of a request in a transaction (empty if it has none), and the request itself."""
    if not asked.startswith(HEAD):
        return b"", asked
    _, rules, inner = words_of(asked)
    return rules, inner


class Rights:
    """Wraps scripts for one datastore, at which the node logs in as `user`.

    `secret` is the temporary user's password. It is needed because others can log in during a slow script.
    """

    def __init__(self, secret: bytes, user: str | None, password: str | None) -> None:
        self._make = request(b"ACL", b"SETUSER", NAME, b"reset", b"resetchannels", b"on", b">" + secret)
        self._become = request(b"AUTH", NAME, secret)
        # If the node's own password is no longer valid, DELUSER closes the connection, and the node reconnects.
        self._end = request(b"AUTH", user or "default", password or "any"), request(b"ACL", b"DELUSER", NAME)

    def around(self, rules: Sequence[bytes], requests: Sequence[bytes]) -> Iterator[bytes]:
        for own, asked in zip(rules, requests, strict=True):
            if own:
                yield from (self._make, request(b"ACL", b"SETUSER", NAME, *own.split(b" ")), self._become)
            yield asked
            if own:
                yield from self._end


def without_extras(rules: Sequence[bytes], reply: bytes) -> bytes:
    """Return the reply of EXEC without the replies to the requests around the scripts."""
    if not (any(rules) and reply.startswith(b"*")) or reply.startswith(b"*-"):
        return reply
    replies, at, found = elements_of(reply), 0, []
    for own in rules:
        refusal = next(filter(is_error, replies[at : at + BEFORE]), None) if own else None
        at += BEFORE if own else 0
        found.append(error_line("script_rules", refusal[1:-2]) if refusal else replies[at])
        at += 1 + (AFTER if own else 0)
    return array_of(found)
