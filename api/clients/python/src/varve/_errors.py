"""The exceptions. Each class says what has happened to a write."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any


class VarveError(Exception):
    """The base of all errors of this package.

    Attributes:
        status: The HTTP status, or None if there was no response.
        code: The server's code, such as "value_too_large", or None.
        problem: The server's whole error document (RFC 9457); it may be empty.
    """

    def __init__(
        self, message: str, *, status: int | None = None, problem: Mapping[str, Any] | None = None
    ) -> None:
        super().__init__(message)
        self.status = status
        self.problem = problem or {}
        self.code: str | None = self.problem.get("code")


class Refused(VarveError):
    """The request was refused, or the server is not trusted. Nothing was written."""


class Unavailable(VarveError):
    """No node could serve the request for now, or `update` or `transaction` ran out of time.

    Nothing was written.
    """


class OutcomeUnknown(VarveError):
    """A write was sent, and may or may not have happened. It may even still happen."""


class Conflict(VarveError):
    """A condition does not hold. Nothing was written.

    Attributes:
        key: The key whose condition has failed. In a batch, it is the first such key.
    """

    key: str = ""

    @property
    def revision(self) -> int:
        """The present revision of the key whose condition has failed; 0 if it is absent."""
        failed = self.problem.get("failed_ops", [self.problem])[0]
        return int(failed.get("current_revision", 0))


class LockLost(VarveError):
    """The lock was not held to the end, so somebody else may have it."""


class LockTimeout(VarveError):
    """Somebody else still had the lock when the time to wait was over."""
