"""The limits on what the client reads. Behind a wrong URL or a broken proxy, a response may be
of any size."""

from __future__ import annotations

from collections.abc import Mapping

from ._errors import Refused

DOCUMENT_BYTES_MAX = 96 << 20
"""For a response, or a line of the feed. The largest one has a value of 64 MiB, which is the most
that max_value_bytes allows and takes 86 MiB in base64. A page may have 4 MiB of other items too."""

_PROBLEM_BYTES_MAX = 4 << 20  # the largest lists 10,000 failed operations, in under 1 MiB


class Body:
    """Collects the body of a response. A Network appends to it until the body ends or `is_dropped`
    is true. In the second case it must close the connection."""

    def __init__(self, status: int, headers: Mapping[str, str]) -> None:
        self.data = bytearray()
        if status < 300:
            self._bytes_max = DOCUMENT_BYTES_MAX
        elif headers.get("Content-Type") == "application/problem+json":
            self._bytes_max = _PROBLEM_BYTES_MAX
        else:  # a proxy's own errors are not JSON, so only their status counts
            self._bytes_max = 0

        length = headers.get("Content-Length", "")
        self.is_dropped = length.isdecimal() and float(length) > self._bytes_max

    def append(self, data: bytes) -> None:
        if len(self.data) + len(data) > self._bytes_max:
            self.is_dropped = True
            self.data.clear()
        else:
            self.data += data


def too_large_error(url: str) -> Refused:
    """Returns the error for a read whose response exceeds DOCUMENT_BYTES_MAX."""
    limit = f"{DOCUMENT_BYTES_MAX >> 20} MiB"
    message = f"the response from {url} exceeds {limit}; check the URL and any proxy"
    return Refused(message, problem={"code": "response_too_large"})
