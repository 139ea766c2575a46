"""Matches the entries of datastores' slow logs with the requests that clients have sent.

Only a datastore knows how long a command ran, but it gets the command from a node, and a script in a wrapper. Only the
coordinator knows the client, but it cannot tell a slow request from those that waited behind it.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from dynomite_mp.protocol.redis import script_notes, script_rights, transactions
from dynomite_mp.protocol.redis.commands import COMMANDS
from dynomite_mp.protocol.redis.databases import unaddressed
from dynomite_mp.protocol.redis.function_scripts import function_of
from dynomite_mp.protocol.redis.shown_words import shortened

SCRIPTS: Final = frozenset({b"eval", b"eval_ro", b"evalsha", b"evalsha_ro"})
WRITES: Final = frozenset(row.name.encode() for row in COMMANDS if row.access == "write")
CLOCKS_S: Final = 2.0  # a datastore logs whole seconds, by the clock of its own machine


class Logged(NamedTuple):
    """An entry of a slow log, in the order of its fields in SLOWLOG GET."""

    id: int
    at_s: int
    took_us: int
    words: Sequence[bytes]
    address: bytes = b""
    name: bytes = b""


class Late(NamedTuple):
    """One command of a request whose reply came late."""

    at_s: float
    took_us: int
    words: Sequence[bytes]
    address: bytes
    name: bytes


def commands_in(asked: bytes, script_calls: Mapping[int, list[bytes]]) -> Iterator[list[bytes]]:
    """Return a request's commands as the client has sent them. `script_calls` are those of the client's session."""
    words = transactions.words_of(unaddressed(asked)[1])
    commands: Iterable[list[bytes]] = [words]
    if words[0].lower() == b"dyno:unit":
        how, _, *requests = words[2 + int(words[1]) :]
        requests = [] if how in (transactions.WATCH, transactions.UNWATCH) else requests
        commands = (transactions.words_of(script_rights.opened(one)[1]) for one in requests)
    for command in commands:
        shown = shortened(command)
        if len(command) > 1 and command[0].lower() in (b"eval", b"eval_ro"):
            if hash(command[1]) in script_calls:
                shown[:2] = script_calls[hash(command[1])]
            elif function := function_of(command[1]):
                shown[:2] = b"FCALL" + command[0][4:], function
        yield shown


def without_effects(log: Iterable[Logged], following: Sequence[tuple[float, float]]) -> list[Logged]:
    """Remove the writes that a datastore got as a follower. `following` has the periods in which its node led no shard.

    Clients' writes run at the leader. A follower may get one as another command, such as SREM for SPOP.
    A slow command can cost its node the leadership, so a command must have begun within a period.
    """

    def is_effect(entry: Logged) -> bool:
        names = {b"|".join(entry.words[:count]).lower() for count in (1, 2)}
        begun_s = entry.at_s - entry.took_us / 1e6
        is_inside = any(begin_s <= begun_s and entry.at_s + 1 <= end_s for begin_s, end_s in following)
        return is_inside and not names.isdisjoint(WRITES)

    return [entry for entry in log if not is_effect(entry)]


def matches(logged: Sequence[Logged], late: Sequence[Late]) -> list[Late | None]:
    """Return the request behind each entry, if it is among `late`. Each request explains at most one entry."""
    by_subject: dict[bytes, list[Late]] = {_subject(entry.words): [] for entry in logged}
    for one in late:
        if (same := by_subject.get(_subject(one.words))) is not None:
            same.append(one)
    found: list[Late | None] = [None] * len(logged)
    for place, entry in sorted(enumerate(logged), key=lambda item: item[1].id):  # as they ran, like the requests
        same = by_subject[_subject(entry.words)]
        close = [one for one in same if one.took_us >= entry.took_us and abs(one.at_s - entry.at_s) <= CLOCKS_S]
        # A wrapper appends arguments to a script, so a request with fewer of them looks the same too.
        best = min(close, key=lambda one: (-len(one.words) * _is_same(one.words, entry.words), one.at_s), default=None)
        if best is not None:
            same.remove(best)
        found[place] = best
    return found


def without_copies(logs: Sequence[Sequence[Logged]]) -> list[Logged]:
    """Merge the logs of several datastores, newest first. A write that was slow at several replicas is listed once."""
    merged: list[Logged] = []
    for place, log in enumerate(logs):
        others = list(merged)
        for entry in log:
            copy = next((one for one in others if _is_copy(one, entry)), None)
            if copy is not None:
                others.remove(copy)
            else:  # tools that poll expect ids that differ and rise
                own_id = entry.at_s * 10**6 + entry.id % 10**4 * 100 + place % 100
                merged.append(entry._replace(id=own_id if entry.id < 10**12 else entry.id))
    return sorted(merged, key=lambda one: one.id, reverse=True)


def unwrapped(words: Sequence[bytes]) -> Sequence[bytes]:
    """Remove the beginning of the wrapper from a script whose request is no longer known."""
    if len(words) > 1 and words[0].lower() in SCRIPTS:
        return [words[0], words[1].replace(script_notes.IS_WHOLE, b"").replace(script_notes.BEFORE, b""), *words[2:]]
    return words


def _is_copy(one: Logged, other: Logged) -> bool:
    return one.words == other.words and abs(one.at_s - other.at_s) <= CLOCKS_S


def _is_script(words: Sequence[bytes]) -> bool:
    return len(words) > 2 and (words[0].lower() in SCRIPTS or words[0].lower().startswith(b"fcall"))


def _subject(words: Sequence[bytes]) -> bytes:
    """The part of a command that no node rewrites: the first argument, or a script's first key."""
    if _is_script(words):
        return b"script " + (words[3] if len(words) > 3 and words[2] != b"0" else b"")
    return b"command " + b"".join(words[1:2])


def _is_same(sent: Sequence[bytes], logged: Sequence[bytes]) -> bool:
    if not _is_script(sent):
        return sent[0].lower() == logged[0].lower() and list(sent[1:]) == list(logged[1:])
    text = unwrapped(logged)[1].partition(b"... (")[0]
    has_both_texts = sent[0].lower() == logged[0].lower() == b"eval"
    is_same_text = not has_both_texts or text[: len(sent[1])] == sent[1][: len(text)]
    return is_same_text and list(sent[2:]) == list(logged[2 : len(sent)])
