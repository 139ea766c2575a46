"""Seeing what a client does: a log of slow operations, and spans for OpenTelemetry. Neither keeps a value."""

import logging
import time
from collections import deque
from dataclasses import dataclass
from typing import Any, Final

from dynomite_mp.client.calls import Call, Proceed
from dynomite_mp.client.errors import DynoUnsupportedError
from dynomite_mp.client.shapes import text_of

log = logging.getLogger("dynomite_mp.client.slow")

KEYS_SHOWN: Final = 8
KEY_CHARACTERS: Final = 200


@dataclass(frozen=True, slots=True)
class SlowEntry:
    at_s: float
    seconds: float
    name: str
    commands: int
    keys: tuple[str, ...]
    host: str
    """Of an attempt."""


class SlowLog:
    """The last `kept` of them are in `entries`; each is logged, too."""

    def __init__(self, threshold_s: float = 0.01, kept: int = 128) -> None:
        self._threshold_s = threshold_s
        self.entries: deque[SlowEntry] = deque(maxlen=kept)

    async def __call__(self, call: Call, proceed: Proceed) -> Any:
        began_s = time.monotonic()
        try:
            return await proceed()
        finally:
            if (seconds := time.monotonic() - began_s) >= self._threshold_s:
                keys = tuple(text_of(key)[:KEY_CHARACTERS] for key in call.keys[:KEYS_SHOWN])
                host = call.host.address if call.host else ""
                self.entries.append(SlowEntry(time.time(), seconds, call.name, len(call.commands), keys, host))
                log.warning("%s of %r has taken %.1f ms", call.name, keys, seconds * 1000)


class Tracing:
    """A span for each operation; given as an interceptor of attempts too, one below it for each host."""

    def __init__(self, tracer_provider: Any = None) -> None:
        try:
            from opentelemetry import trace
        except ImportError:
            raise DynoUnsupportedError("Tracing needs OpenTelemetry: pip install opentelemetry-api") from None
        self._trace = trace
        self._tracer = trace.get_tracer("dynomite_mp.client", tracer_provider=tracer_provider)

    async def __call__(self, call: Call, proceed: Proceed) -> Any:
        fields: dict[str, Any] = {"db.system.name": "dynomite", "db.operation.name": call.name}
        if len(call.commands) > 1:
            fields["db.operation.batch.size"] = len(call.commands)
        if call.host is not None:
            fields |= {"server.address": call.host.host, "server.port": call.host.port}
            fields |= {"dyno.rack": call.host.rack, "dyno.attempt": call.attempt}
        # The parts of a sync batch run within each other, so the current span would be a sibling.
        parent = call.notes.get("span") if call.host else None
        with self._tracer.start_as_current_span(call.name, parent, self._trace.SpanKind.CLIENT, fields) as span:
            if call.host is None:
                call.notes["span"] = self._trace.set_span_in_context(span)
            return await proceed()
