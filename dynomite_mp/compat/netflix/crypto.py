"""Encrypts peer frames as Netflix Dynomite does: one AES key per connection, sent once under the cluster's RSA key.

    first frame of a connection       *128 <RSA-OAEP of 32 random bytes>  *N <ciphertext>
    all others, and every answer      *1 d                                *N <ciphertext>

The cipher is AES-128-CBC. The first 16 of the 32 bytes are both the key and the IV of every piece. A payload is
encrypted in pieces that are padded separately, and their lengths are not sent: a Netflix Dynomite node encrypts one
buffer at a time. Such a node reads pieces of `mbuf_size - 64` bytes, but may write other sizes if a message began
inside a buffer. `open` finds those boundaries from the padding, and from the rule that a payload is one message. It
refuses a payload that can be read in two ways.

This scheme exists for compatibility and does not protect a network: it has no authentication, reuses its IVs and shares
one RSA key. The caller supplies the random bytes for keys. This module reads no files and knows no connections.

Invariants: `open` reverses `seal`. For any input, `open` either raises ProtocolError or returns bytes that had valid
padding and pass the check. The `cryptography` package is imported when a key is first used.
"""

from __future__ import annotations

import re
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Sequence
from functools import cached_property, partial
from heapq import heappop, heappush
from itertools import count, islice, pairwise
from operator import itemgetter
from typing import TYPE_CHECKING, NamedTuple

from dynomite_mp.errors import ConfigError, ProtocolError

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.padding import OAEP
    from cryptography.hazmat.primitives.asymmetric.rsa import RSAPrivateKey
    from cryptography.hazmat.primitives.ciphers import Cipher
    from cryptography.hazmat.primitives.ciphers.modes import CBC

SESSION_KEY_BYTES = 32
C_MODULUS_BYTES = 128  # Netflix Dynomite supports no other size
BLOCK_BYTES = 16
LEAST_MBUF_BYTES = 512
MBUF_HEADROOM_BYTES = 64  # bytes that Netflix Dynomite leaves free in a buffer that it encrypts
MOST_ATTEMPTS = 100  # splits tried in each search order before a payload counts as broken
MOST_ATTEMPTED_BYTES = 16 << 20  # limits the attempts, so that a large payload cannot stall the process
MOST_STEPS = 1000  # piece ends tried in one search
MOST_ENDS = 4096  # a payload with more candidate piece ends is not searched

Check = Callable[[bytes], bool]
Choice = tuple[int, int]  # a piece end, and 1 if that end is unexpected (odd)


def _missing(error: ImportError) -> ConfigError:
    return ConfigError(f"encrypted peer traffic needs the cryptography package ({error})", "pip install cryptography")


class ClusterKey:
    """The RSA key that all nodes of a cluster share; wraps the key of a connection."""

    def __init__(self, private_key: RSAPrivateKey) -> None:
        self._key = private_key

    @classmethod
    def from_pem(cls, pem: bytes) -> ClusterKey:
        """The key of `pem_key_file`: RSA, PEM, no passphrase."""
        try:
            from cryptography.exceptions import UnsupportedAlgorithm
            from cryptography.hazmat.primitives.asymmetric.rsa import RSAPrivateKey
            from cryptography.hazmat.primitives.serialization import load_pem_private_key
        except ImportError as error:
            raise _missing(error) from error
        hint = "pem_key_file has to name the RSA private key in PEM form, without a passphrase, that all nodes share"
        try:
            key = load_pem_private_key(pem, password=None)
        except (ValueError, TypeError, UnsupportedAlgorithm) as error:
            raise ConfigError(f"the RSA key cannot be read: {error}", hint) from error
        if not isinstance(key, RSAPrivateKey):
            raise ConfigError("the key of the peers is not an RSA key", hint)
        return cls(key)

    @property
    def modulus_bytes(self) -> int:
        """Length of a wrapped key."""
        return (self._key.key_size + 7) // 8

    @property
    def fits_netflix_nodes(self) -> bool:
        """Whether this key works with Netflix Dynomite nodes. A longer one would overrun their memory."""
        return self.modulus_bytes == C_MODULUS_BYTES

    def wrap(self, session_key: bytes) -> bytes:
        """Encrypt a connection's key for the data field. The result differs each time."""
        _check_session_key(session_key)
        return self._key.public_key().encrypt(session_key, _oaep())

    def unwrap(self, data: bytes) -> bytes:
        """Decrypt a connection's key from the data field of its first encrypted frame."""
        try:
            session_key = self._key.decrypt(data, _oaep())
        except ValueError as error:
            raise ProtocolError("the key of a peer connection cannot be unwrapped", _KEYS_DIFFER) from error
        if len(session_key) != SESSION_KEY_BYTES:
            raise ProtocolError(f"the key of a peer connection has {len(session_key)} bytes", _KEYS_DIFFER)
        return session_key


_KEYS_DIFFER = "give all nodes the same pem_key_file"


def _oaep() -> OAEP:
    from cryptography.hazmat.primitives.asymmetric.padding import MGF1, OAEP
    from cryptography.hazmat.primitives.hashes import SHA1

    return OAEP(MGF1(SHA1()), SHA1(), None)


def _check_session_key(session_key: bytes) -> None:
    if len(session_key) != SESSION_KEY_BYTES:
        raise ProtocolError(f"a key of {len(session_key)} bytes, where {SESSION_KEY_BYTES} are needed")


class PeerCipher:
    """Seals and opens the payloads of one connection, both directions."""

    def __init__(self, session_key: bytes, mbuf_size_bytes: int) -> None:
        """`session_key`: 32 random bytes; `mbuf_size_bytes`: of the configuration, the same on all nodes."""
        _check_session_key(session_key)
        if mbuf_size_bytes < LEAST_MBUF_BYTES or mbuf_size_bytes % BLOCK_BYTES:
            raise ConfigError(f"mbuf_size {mbuf_size_bytes} cannot be encrypted", "use a multiple of 16 from 512 on")
        self._key = session_key[:BLOCK_BYTES]
        self._plain_bytes = mbuf_size_bytes - MBUF_HEADROOM_BYTES
        self._sealed_bytes = self._plain_bytes + BLOCK_BYTES
        self._cipher: Cipher[CBC] | None = None

    def seal(self, plain: bytes) -> bytes:
        """Encrypt a payload. The result's length is the frame's payload length."""
        cipher = self._ready_cipher()
        out = []
        for start in range(0, len(plain), self._plain_bytes) or (0,):
            piece = plain[start : start + self._plain_bytes]
            padding = BLOCK_BYTES - len(piece) % BLOCK_BYTES
            encryptor = cipher.encryptor()
            out.append(encryptor.update(piece + bytes((padding,)) * padding))
        return b"".join(out)

    def open(self, sealed: bytes, is_whole: Check | None = None) -> bytes:
        """Decrypt a payload. `is_whole` tells whether a candidate plaintext is exactly one message.

        Without `is_whole`, the pieces must have the size that Netflix Dynomite reads, and valid padding.
        """
        if not sealed or len(sealed) % BLOCK_BYTES:
            raise ProtocolError(f"an encrypted payload of {len(sealed)} bytes is not whole cipher blocks")
        pieces = _Pieces(sealed, self._key, self._ready_cipher())
        step = self._sealed_bytes // BLOCK_BYTES
        ends = [*range(step, pieces.blocks, step), pieces.blocks]
        if all(pieces.is_piece(start, end) for start, end in pairwise((0, *ends))):
            plain = pieces.join(ends)
            if is_whole is None or is_whole(plain):
                return plain
        found = _search(pieces, step, is_whole) if is_whole is not None else None
        if found is None:
            raise ProtocolError("an encrypted payload does not decrypt to a message", "compare mbuf_size of both nodes")
        return found

    def _ready_cipher(self) -> Cipher[CBC]:
        if self._cipher is None:
            try:
                from cryptography.hazmat.primitives.ciphers import Cipher
                from cryptography.hazmat.primitives.ciphers.algorithms import AES
                from cryptography.hazmat.primitives.ciphers.modes import CBC
            except ImportError as error:
                raise _missing(error) from error
            self._cipher = Cipher(AES(self._key), CBC(self._key))
        return self._cipher


def _search(pieces: _Pieces, step: int, is_whole: Check) -> bytes | None:
    """Return the message if one split gives a message and no equally likely split does. Otherwise return None.

    A value may contain bytes that look like padding, so a wrong split can have the right length. Guessing would store a
    corrupt value.
    """
    attempts = min(MOST_ATTEMPTS, 1 + MOST_ATTEMPTED_BYTES // (pieces.blocks * BLOCK_BYTES))
    for choose in (partial(pieces.surest_first, step), pieces.shortest_first):
        message: bytes | None = None
        found_oddity = -1
        for oddity, ends in islice(pieces.ways(choose), attempts):
            if 0 <= found_oddity < oddity:
                break
            plain = pieces.join(ends)
            if is_whole(plain):
                if found_oddity >= 0:
                    return None
                message, found_oddity = plain, oddity
        if message is not None:
            return message
    return None


class _Step(NamedTuple):
    oddity_before: int
    start: int
    nth: int
    end: int
    way: tuple[int, ...]


class _Pieces:
    """A payload that was decrypted once as a single piece, and the ways to split it into pieces.

    A split changes only the first block of a piece, which is combined with the IV instead of with the preceding block.
    Positions are block numbers. An end is the number of the block after a piece.
    """

    def __init__(self, sealed: bytes, vector: bytes, cipher: Cipher[CBC]) -> None:
        self._sealed = sealed
        self._vector = int.from_bytes(vector)
        self._joined = cipher.decryptor().update(sealed)
        self.blocks = len(sealed) // BLOCK_BYTES
        self._choices: dict[int, list[Choice]] = {}

    def first_block(self, start: int) -> bytes:
        """Plaintext of block `start` if a piece starts there."""
        at = start * BLOCK_BYTES
        block = self._joined[at : at + BLOCK_BYTES]
        if start == 0:
            return block
        before = int.from_bytes(self._sealed[at - BLOCK_BYTES : at])
        return (int.from_bytes(block) ^ before ^ self._vector).to_bytes(BLOCK_BYTES)

    def last_block(self, start: int, end: int) -> bytes:
        """Plaintext of the last block of a piece."""
        if end - start == 1:
            return self.first_block(start)
        return self._joined[(end - 1) * BLOCK_BYTES : end * BLOCK_BYTES]

    def is_piece(self, start: int, end: int) -> bool:
        """Whether the padding of this piece is sound."""
        return _padding(self.last_block(start, end)) > 0

    @cached_property
    def distant_ends(self) -> list[int]:
        """The possible ends of pieces of two or more blocks, ascending. One in 256 random blocks is among them."""
        last_bytes = self._joined[BLOCK_BYTES - 1 :: BLOCK_BYTES]
        candidates = (found.end() for found in re.finditer(rb"[\x01-\x10]", last_bytes))
        ends = (end for end in candidates if end > 1 and self.is_piece(end - 2, end))
        return list(islice(ends, MOST_ENDS + 1))

    def surest_first(self, most: int, start: int, nth: int) -> Choice | None:
        """Return the `nth` likeliest end of the piece at `start`, if the writer's full buffer has `most` blocks.

        The end of a full buffer or of the payload is expected, and any other end is odd. Among odd ends, longer padding
        comes first, because it is less likely to occur by chance.
        """
        choices = self._choices.get(start)
        if choices is None:
            low, high = bisect_left(self.distant_ends, start + 2), bisect_right(self.distant_ends, start + most)
            ends = [start + 1] if self.is_piece(start, start + 1) else []
            ends += self.distant_ends[low:high]
            ends.sort(key=lambda end: (_padding(self.last_block(start, end)), end), reverse=True)
            choices = [(end, int(end not in (start + most, self.blocks))) for end in ends]
            choices.sort(key=itemgetter(1))
            self._choices[start] = choices
        return choices[nth] if nth < len(choices) else None

    def shortest_first(self, start: int, nth: int) -> Choice | None:
        """Like surest_first, for an unknown writer: an end is odd if it skips something that looks like padding."""
        alone = self.is_piece(start, start + 1)
        if alone and nth == 0:
            return start + 1, 0
        place = bisect_left(self.distant_ends, start + 2) + nth - alone
        return (self.distant_ends[place], int(nth > 0)) if place < len(self.distant_ends) else None

    def ways(self, choose: Callable[[int, int], Choice | None]) -> Iterator[tuple[int, list[int]]]:
        """Yield each split as its number of odd ends and its ends. Fewer odd ends come first, then earlier choices."""
        if len(self.distant_ends) > MOST_ENDS:
            return
        order = count()
        waiting: list[tuple[int, int, int, _Step]] = []

        def push(oddity: int, group: int, start: int, nth: int, way: tuple[int, ...]) -> None:
            # Steps that add no odd end stay in the same group, so one split is finished before the next begins.
            choice = choose(start, nth)
            if choice is not None:
                end, odd = choice
                turn = next(order)
                heappush(waiting, (oddity + odd, turn if odd else group, turn, _Step(oddity, start, nth, end, way)))

        push(0, 0, 0, 0, ())
        for _ in range(MOST_STEPS):
            if not waiting:
                return
            oddity, group, _, step = heappop(waiting)
            push(step.oddity_before, group, step.start, step.nth + 1, step.way)
            way = (*step.way, step.end)
            if step.end == self.blocks:
                yield oddity, list(way)
            else:
                push(oddity, group, step.end, 0, way)

    def join(self, ends: Sequence[int]) -> bytes:
        """The plaintext without the paddings."""
        out = []
        for start, end in pairwise((0, *ends)):
            size = _padding(self.last_block(start, end))
            piece = self.first_block(start) + self._joined[(start + 1) * BLOCK_BYTES : end * BLOCK_BYTES]
            out.append(piece[:-size])
        return b"".join(out)


def _padding(block: bytes) -> int:
    """Length of the padding that a block ends in; 0 if it is not sound."""
    size = block[-1]
    return size if 0 < size <= BLOCK_BYTES and block.endswith(bytes((size,)) * size) else 0
