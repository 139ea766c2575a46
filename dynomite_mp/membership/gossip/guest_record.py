"""What is known of a guest, as one line: `dc$rack$token,timestamp,state,address`.

Our gossip passes a guest on in this form, which is that of Netflix Dynomite (compat.netflix.gossip_text).
"""

from dataclasses import dataclass

from dynomite_mp.config.values import InvalidValue, read_token
from dynomite_mp.enums import NodeState
from dynomite_mp.membership.gossip.record import NAME_LIMIT, is_wildcard
from dynomite_mp.membership.topology import LARGEST_TOKEN

SEPARATORS = frozenset("$,|")
LARGEST_TIMESTAMP_S = 2**40
_DIGITS_LIMIT = 32


@dataclass(frozen=True, slots=True)
class TextRecord:
    """One record. A node with several tokens has one record per token."""

    dc: str
    rack: str
    token: int
    timestamp_s: int
    state: NodeState
    address: str

    def __str__(self) -> str:
        return f"{self.dc}${self.rack}${self.token},{self.timestamp_s},{int(self.state)},{self.address}"


def is_writable(record: TextRecord) -> bool:
    texts = (record.dc, record.rack, record.address)
    return all(_is_plain(text) for text in texts) and not is_wildcard(record.address)


def parse_record(text: str) -> TextRecord | None:
    """Parse one record. Return None if it is invalid."""
    fields = text.split(",")
    if len(fields) != 4:
        return None
    names = fields[0].split("$")
    address = fields[3].strip()
    if len(names) != 3 or not all(map(_is_plain, (names[0], names[1], address))) or is_wildcard(address):
        return None
    timestamp_s, state = _number(fields[1]), _number(fields[2])
    if timestamp_s is None or state is None or timestamp_s > LARGEST_TIMESTAMP_S or len(names[2]) > _DIGITS_LIMIT:
        return None
    try:
        token = read_token(names[2])
    except InvalidValue:
        return None
    return TextRecord(names[0], names[1], token, timestamp_s, _state(state), address)


def _is_plain(text: str) -> bool:
    return 0 < len(text) <= NAME_LIMIT and text.isprintable() and " " not in text and not SEPARATORS.intersection(text)


def _number(text: str) -> int | None:
    return int(text) if text.isascii() and text.isdigit() and len(text) <= _DIGITS_LIMIT else None


def _state(number: int) -> NodeState:
    try:
        return NodeState(number)
    except ValueError:
        return NodeState.UNKNOWN


assert LARGEST_TOKEN == 2**32 - 1  # read_token() folds into exactly the tokens that a topology takes
