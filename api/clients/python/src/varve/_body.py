"""The limits on what the client reads. Behind a wrong URL or a broken proxy, a response may be
of any size."""

from __future__ import annotations

from typing import TypeAlias

from ._errors import Refused

DOCUMENT_BYTES_MAX = 96 << 20
"""For a response, or a line of the feed. The largest one has a value of 64 MiB, which is the most
that max_value_bytes allows and takes 86 MiB in base64. A page may have 4 MiB of other items too."""

_PROBLEM_BYTES_MAX = 4 << 20  # the largest lists 10,000 failed operations, in under 1 MiB

Headers: TypeAlias = dict[bytes, bytes]
"""The headers of a response, by their names in lowercase."""


def body_bytes_max(status: int, headers: Headers, wanted_bytes_max: int | None) -> int:
    """Returns the size beyond which the client drops the body of this response."""
    if status < 300:
        return wanted_bytes_max or DOCUMENT_BYTES_MAX
    # A proxy's own errors are not JSON, so only their status counts.
    return _PROBLEM_BYTES_MAX if headers.get(b"content-type") == b"application/problem+json" else 0


def is_framed(headers: Headers) -> bool:
    """Returns false if the body ends with the connection, so that a cut would go unnoticed."""
    return (
        b"content-length" in headers or b"chunked" in headers.get(b"transfer-encoding", b"").lower()
    )


def too_large_error(url: str) -> Refused:
    """Returns the error for a read whose response exceeds DOCUMENT_BYTES_MAX."""
    limit = f"{DOCUMENT_BYTES_MAX >> 20} MiB"
    message = f"the response from {url} exceeds {limit}; check the URL and any proxy"
    return Refused(message, problem={"code": "response_too_large"})
