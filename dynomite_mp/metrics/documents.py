"""Rebuilds a dataclass from the document that `dataclasses.asdict` made of it, after a trip as JSON or msgpack.

The document may come from another release. So unknown fields are ignored, and missing ones take their defaults.
"""

import functools
import types
import typing
from collections.abc import Callable
from dataclasses import is_dataclass
from typing import Any, TypeVar

T = TypeVar("T")

_hints: Callable[[Any], dict[str, Any]] = functools.cache(typing.get_type_hints)


def restored(kind: type[T], document: Any) -> T:
    """Raise TypeError if the document does not have the shape of `kind`."""
    if not isinstance(document, dict):
        raise TypeError(f"{kind.__name__} is not an object")
    hints = _hints(kind)
    return kind(**{name: _value(hints[name], value) for name, value in document.items() if name in hints})


def _value(hint: Any, value: Any) -> Any:
    origin = typing.get_origin(hint)
    if origin is types.UnionType:
        return None if value is None else _value(typing.get_args(hint)[0], value)
    if origin is tuple:
        return tuple(_value(typing.get_args(hint)[0], one) for one in value)
    return restored(hint, value) if isinstance(hint, type) and is_dataclass(hint) else value
