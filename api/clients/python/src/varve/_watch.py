"""The change feed, as whole commits."""

from __future__ import annotations

import time
from collections.abc import Generator, Iterable, Iterator
from contextlib import closing
from typing import Any

from ._errors import Refused, Unavailable
from ._models import Change, Commit, Deleted, DeletedRange, Key, decode_item, decode_key
from ._models import encode_keys
from ._transport import RETRY_PAUSE, Request, Transport

_HEARTBEAT = 5


def watch(
    transport: Transport, prefix: Key, initial: bool, position: str | None, progress: bool
) -> Generator[Commit, None, None]:
    has_begun = False  # until then, a failure may well be a wrong URL or a limit
    while not transport.closed:
        is_new = position is None
        params: dict[str, Any] = encode_keys(prefix=prefix)
        params.update(since=position, initial=initial and is_new, heartbeat=_HEARTBEAT)
        try:
            request = Request("GET", "/changes", params, wait=_HEARTBEAT, streams=True)
            with closing(transport.send(request).document) as lines:
                has_begun = True
                for commit in _gather_commits(lines, reset=is_new):
                    position = commit.position
                    if commit.reset or commit.changes or progress:
                        yield commit
        except Refused as error:
            if error.status != 410:
                raise
            position = None
        except Unavailable:
            if not has_begun and not transport.closed:
                raise
        except RuntimeError:
            if not transport.closed:
                raise
        time.sleep(RETRY_PAUSE)


def _gather_commits(lines: Iterable[Any], reset: bool) -> Iterator[Commit]:
    """Yields a commit for each position. One that the stream ends in the middle of is dropped."""
    history = ""
    changes: list[Change] = []
    for line in lines:
        match line["op"]:
            case "start":
                history = line["history"]
            case "put":
                changes.append(decode_item(line))
            case "delete":
                changes.append(Deleted(decode_key(line)))
            case "delete_range":
                start, end = decode_key(line, "start"), decode_key(line, "end")
                changes.append(DeletedRange(start or None, end or None))

        if "revision" in line and not line.get("more"):
            yield Commit(tuple(changes), line["revision"], f"{history}.{line['revision']}", reset)
            changes, reset = [], False
