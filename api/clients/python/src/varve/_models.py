"""What the client returns, and how its arguments look on the wire."""

from __future__ import annotations

import math
import sys
import time
from binascii import a2b_base64, b2a_base64
from collections.abc import Mapping
from dataclasses import dataclass, fields
from datetime import datetime, timedelta, timezone
from functools import lru_cache
from typing import Any, TypeAlias

from ._json import parse_json

Key: TypeAlias = str | bytes
"""A key comes back as str. Bytes that are not UTF-8 are escaped as in `os.fsdecode`."""

Value: TypeAlias = str | bytes | bytearray | memoryview
"""A str is stored as UTF-8."""

Duration: TypeAlias = float | timedelta
"""A number is in seconds."""

_EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)
_MILLISECOND = timedelta(milliseconds=1)
_LAST_MS = 253_402_300_799_999  # of the year 9999, where datetime ends
_TO_BASE64URL, _FROM_BASE64URL = bytes.maketrans(b"+/", b"-_"), bytes.maketrans(b"-_", b"+/")


@dataclass(frozen=True, slots=True)
class Item:
    """A key with its value. `revision` is that of the commit that wrote it.

    The times are by the server's clock, which may differ from this machine's.
    """

    key: str
    value: bytes
    revision: int
    modified_at: datetime
    expires_at: datetime | None

    @property
    def text(self) -> str:
        """The value, decoded as UTF-8."""
        return self.value.decode()

    def json(self) -> Any:
        """The value, parsed as JSON. Raises ValueError if a float would round a number in it."""
        return parse_json(self.value)


class _ItemDraft:
    """Has the layout of Item, so it can become one. Setting the fields of a frozen dataclass takes
    longer than the rest of decoding an item."""

    __slots__ = tuple(field.name for field in fields(Item))


@dataclass(frozen=True, slots=True)
class Folder:
    """In a listing, stands for all keys that begin with `key`, which ends in the delimiter."""

    key: str


@dataclass(frozen=True, slots=True)
class Deleted:
    """The deletion of a key, which may have been absent before."""

    key: str


@dataclass(frozen=True, slots=True)
class DeletedRange:
    """The deletion of all keys from `start` up to, but without, `end`. None is no bound."""

    start: str | None
    end: str | None

    def __contains__(self, key: Key) -> bool:
        return (self.start is None or to_bytes(self.start) <= to_bytes(key)) and (
            self.end is None or to_bytes(key) < to_bytes(self.end)
        )


Change: TypeAlias = Item | Deleted | DeletedRange


@dataclass(frozen=True, slots=True)
class Commit:
    """Changes that have happened together.

    Attributes:
        changes: In the order in which to apply them. A put is an Item.
        position: Pass it to `watch` as `since`, to continue after this commit.
        reset: The feed begins here, or begins anew because changes were missed. Drop what you
            know of the keys. With `initial=True`, `changes` has all present keys.
    """

    changes: tuple[Change, ...]
    revision: int
    position: str
    reset: bool


def to_bytes(key: Key) -> bytes:
    """Returns a key's bytes. Raises ValueError for a str that no key comes back as."""
    try:
        return value_to_bytes(key)
    except UnicodeEncodeError as error:
        data = error.object.encode(errors="surrogateescape")
        if data.decode(errors="surrogateescape") != key:
            raise ValueError(f"the surrogates in {key!r} would name another key") from None
        return data


def to_text(key: Key) -> str:
    """Returns a valid key in the form in which it comes back from the server."""
    return key if type(key) is str else to_bytes(key).decode(errors="surrogateescape")


def value_to_bytes(value: Value) -> bytes:
    """Raises UnicodeEncodeError for a str with a lone surrogate, which UTF-8 cannot represent."""
    if isinstance(value, str):
        return value.encode()
    if not isinstance(value, (bytes, bytearray, memoryview)):
        raise TypeError(f"a key or value must be str or bytes, not {type(value).__name__}")
    return bytes(value)


def check_revision(revision: int) -> None:
    if type(revision) is not int or revision < 0:
        raise TypeError(f"{revision!r} is not a revision; use 0 for a key that must not exist")


def uptime() -> float:
    """Reads a monotonic clock that continues while the machine is suspended."""
    if sys.platform == "win32":
        return time.monotonic()
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))


def to_seconds(duration: Duration) -> float:
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def encode_ttl(ttl: Duration | None) -> dict[str, int]:
    return {} if ttl is None else {"ttl_ms": math.ceil(to_seconds(ttl) * 1000)}


def encode_value(value: Value) -> str:
    return b2a_base64(value_to_bytes(value), newline=False).decode()


def to_base64url(key: Key) -> str:
    return b2a_base64(to_bytes(key)).translate(_TO_BASE64URL, b"=\n").decode()


def encode_key(key: Key, name: str = "key") -> dict[str, str]:
    """Returns a query parameter or JSON member in base64url, which carries any bytes."""
    return {f"{name}64": to_base64url(key)}


def encode_bounds(
    prefix: Key = "",
    start: Key | None = None,
    end: Key | None = None,
    after: Key | None = None,
) -> dict[str, str]:
    """Returns the parameters for the keys that satisfy all of these bounds."""
    bounds = encode_key(prefix, "prefix") if to_bytes(prefix) else {}
    for name, key in ("start", start), ("end", end), ("after", after):
        if key is not None:
            bounds |= encode_key(key, name)
    return bounds


def decode_key(document: Mapping[str, Any], name: str = "key") -> str:
    """Returns an empty string if the document has no such member."""
    if name in document:
        return str(document[name])
    encoded = document.get(f"{name}64", "").encode().translate(_FROM_BASE64URL)
    return to_text(a2b_base64(encoded + b"=="))


def decode_listed_key(document: Mapping[str, Any]) -> str:
    """Returns the key of an item or a folder in a page."""
    return document.get("key") or decode_key(document) or decode_key(document, "prefix")


@lru_cache(maxsize=256)  # keys that were written together have the same times
def _decode_time(ms: int) -> datetime:
    return _EPOCH + _MILLISECOND * min(ms, _LAST_MS)


def expiry_ms(document: Mapping[str, Any]) -> int:
    """Returns 0 for an item that does not expire."""
    return int(document.get("expires_at_ms", document.get("expires_at", 0) * 1000))


def decode_item(document: Mapping[str, Any]) -> Item:
    """The document's value is in base64, or is the bytes of a raw response. A key from an old
    storage format has no modification time, and gets the epoch."""
    value = document["value"]
    expires_ms = ("expires_at" in document or "expires_at_ms" in document) and expiry_ms(document)

    item: Any = _ItemDraft()
    item.key = document.get("key") or decode_key(document)
    item.value = value if type(value) is bytes else a2b_base64(value)
    item.revision = document["revision"]
    item.modified_at = _decode_time(document.get("modified_at_ms", 0))
    item.expires_at = _decode_time(expires_ms) if expires_ms else None
    item.__class__ = Item
    return item  # type: ignore[no-any-return]


def decode_listed(document: Mapping[str, Any]) -> Item | Folder:
    return decode_item(document) if "value" in document else Folder(decode_key(document, "prefix"))
