"""The server's time. This machine's wall clock may be wrong, or be set at any moment.

api/clients/DESIGN.md explains the design.
"""

from __future__ import annotations

import time
from email.utils import mktime_tz, parsedate_tz

from ._models import uptime

RESOLUTION = 1
"""The Date header counts whole seconds."""


class ServerClock:
    """The server's wall clock, as one response shows it. From then on it runs by elapsed time."""

    def __init__(self, date: bytes) -> None:
        """`date` is the response's Date header, or empty if it has none."""
        self.read_at = uptime()
        self._date = date

        # The server's time at `read_at`. Most responses never need it.
        self._read_time: float | None = None

    def now(self) -> float:
        """Returns the server's time in Unix seconds, to within a second."""
        elapsed = uptime() - self.read_at
        if self._read_time is None:
            self._read_time = self._refine_date(time.time() - elapsed)
        return self._read_time + elapsed

    def _refine_date(self, local_time: float) -> float:
        """Returns the local time if that lies in the second that the header names, because it then
        supplies the missing fraction. It is also all there is if a proxy has removed the header."""
        fields = parsedate_tz(self._date.decode("latin-1"))
        if fields is None:
            return local_time
        date = mktime_tz(fields)
        return local_time if date <= local_time < date + RESOLUTION else date
