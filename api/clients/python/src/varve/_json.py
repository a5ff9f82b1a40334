"""JSON that either keeps a value or raises."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from decimal import Decimal
from typing import Any

_EXACT_FLOAT_DIGITS = 15  # a float keeps any number of this length, unless its exponent is extreme
_CONTAINERS = (dict, list, tuple)
# What json makes of a dict key that is a number, a bool, or None. A str can look the same.
_CONVERTED_NAME = re.compile(r'"(?:[-0-9][-+.e0-9]*|true|false|null)":')
_encoder = json.JSONEncoder(allow_nan=False, separators=(",", ":"))


def to_json(value: object) -> str:
    """Raises TypeError or ValueError if the text would lose or change a part of the value."""
    text = _encoder.encode(value)  # first, because it rejects cycles
    if not _CONVERTED_NAME.search(text):
        return text

    # json writes the key 1 as "1", where a lookup of 1 doesn't find it.
    containers: list[Any] = [[value]]
    for container in containers:
        if isinstance(container, dict):
            for name in container:
                if not isinstance(name, str):
                    raise TypeError(f"cannot store the dict key {name!r} as JSON; use a str")
            container = container.values()
        for child in container:
            if isinstance(child, _CONTAINERS):
                containers.append(child)
    return text


def to_json_patch(patch: Mapping[str, object]) -> str:
    """Like `to_json`, but rejects all except an object, because any other merge patch would replace
    the whole value."""
    if not isinstance(patch, Mapping):
        raise TypeError("a patch must be a dict; to replace the whole value, use put_json()")
    return to_json(dict(patch))


def parse_json(data: bytes) -> Any:
    """Raises ValueError if a number would change when it is written back."""
    return _decoder.decode(data.decode(json.detect_encoding(data)))


def _parse_float(text: str) -> float:
    number = float(text)
    if len(text) <= _EXACT_FLOAT_DIGITS and "e" not in text and "E" not in text:
        return number

    # Many programs in C write a double with 17 digits, so 0.1 becomes 0.10000000000000001.
    written = repr(number)
    if written != text and Decimal(text) not in (Decimal(written), Decimal(f"{number:.17g}")):
        advice = "use json.loads(item.value, parse_float=decimal.Decimal)"
        raise ValueError(f"the number {text} would become {written}; {advice}")
    return number


_decoder = json.JSONDecoder(parse_float=_parse_float)
