"""A client for varve, the ordered key-value store.

    import varve

    with varve.connect("http://127.0.0.1:7070") as db:
        db.put("user/1", "Ada")
        print(db.get("user/1"))

`varve.aio` has the same for asyncio.
"""

from ._batch import BatchResult
from ._client import Batch, Client, Lock, Mirror, Transaction, connect
from ._errors import (
    Conflict,
    LockLost,
    LockTimeout,
    OutcomeUnknown,
    Refused,
    Unavailable,
    VarveError,
)
from ._models import Change, Commit, Deleted, DeletedRange, Duration, Folder, Item, Key, Value

__all__ = [
    "Batch",
    "BatchResult",
    "Change",
    "Client",
    "Commit",
    "Conflict",
    "Deleted",
    "DeletedRange",
    "Duration",
    "Folder",
    "Item",
    "Key",
    "Lock",
    "LockLost",
    "LockTimeout",
    "Mirror",
    "OutcomeUnknown",
    "Refused",
    "Transaction",
    "Unavailable",
    "Value",
    "VarveError",
    "connect",
]
