"""Lets one test call the clients for Python, and the one for JavaScript in any runtime.

`driver.call(NAME, ARGUMENT..., OPTION=...)` calls the method NAME of PythonDriver, or its twin in
driver.js. Keys and values are strings with a character for each byte, and times are in seconds.

The Python clients use whichever httptools is installed for the Python that runs pytest. Debian 12
ships the oldest supported version, which wraps http-parser. Later versions wrap llhttp.
"""

import asyncio
import collections.abc
import concurrent.futures
import contextlib
import functools
import http.server
import inspect
import json
import logging
import os
import pathlib
import subprocess
import threading

from chromium import Browser, Tab
from harness import (
    TOP,
    WAIT_TIMEOUT_S,
    LazyModule,
    clean_env,
    client_context,
    require_module,
    require_program,
    until,
)

varve = LazyModule("varve", needs=["httptools"])

HERE = pathlib.Path(__file__).parent
ALL_BYTES = bytes(range(256)).decode("latin-1")
# Deno and Bun must not contact their makers, or keep caches.
QUIET_RUNTIMES = {
    "DENO_NO_UPDATE_CHECK": "1",
    "DENO_DIR": os.devnull,
    "DO_NOT_TRACK": "1",
    "BUN_RUNTIME_TRANSPILER_CACHE_PATH": "0",
    "NO_COLOR": "1",
}

logging.getLogger("varve").setLevel(logging.ERROR)  # the tests cause its warnings


class Failure(Exception):
    """An error of a client. `kind` is the name of its class in Python, or "UsageError" for the
    language's own errors after a wrong call, such as TypeError."""

    def __init__(self, kind, message, code=None, revision=None, key=None):
        super().__init__("%s: %s" % (kind, message))
        self.kind, self.code, self.revision, self.key = kind, code, revision, key


def op(name, *args, **options):
    """One call in a batch or a transaction."""
    return name, args, options


def binary(data):
    """A string with a character for each byte of `data`."""
    if isinstance(data, str):
        data = data.encode(errors="surrogateescape")
    return data and data.decode("latin-1")


def plain(result):
    """What driver.js returns for the same result."""
    match result:
        case varve.Item():
            return {
                "key": binary(result.key) or "",
                "value": binary(result.value) or "",
                "revision": result.revision,
                "modified_at": result.modified_at.timestamp(),
                "expires_at": result.expires_at and result.expires_at.timestamp(),
            }
        case varve.Folder():
            return {"folder": binary(result.key)}
        case varve.Deleted():
            return {"deleted": binary(result.key)}
        case varve.DeletedRange():
            return {
                "start": result.start,
                "end": result.end,
                "has_start": result.start in result,
                "has_end": result.end in result,
            }
        case varve.Commit():
            return {
                "changes": [plain(change) for change in result.changes],
                "revision": result.revision,
                "position": result.position,
                "reset": result.reset,
            }
        case varve.BatchResult():
            return {"revision": result.revision, "sums": [str(one) for one in result.sums]}
        case collections.abc.Iterator() | list():
            return [plain(one) for one in result]
    return result


def invoke(target, name, args, options):
    """Calls a method of a client, a batch or a transaction, with bytes in place of strings."""

    def convert(one):
        return one.encode("latin-1") if isinstance(one, str) else one

    return getattr(target, name)(
        *map(convert, args), **{name: convert(one) for name, one in options.items()}
    )


class PythonDriver:
    """`call` passes any name that is no method of this class on to the client itself."""

    @staticmethod
    def open_client(urls, **options):
        return varve.connect(urls, **options)

    def __init__(self, ca_file=None):
        self.options = {"ssl_context": client_context(ca_file)} if ca_file else {}
        self.db, self.feed, self.locks = None, None, {}
        self.pool = concurrent.futures.ThreadPoolExecutor(16)
        self.blocks, self.copy, self.calls = contextlib.ExitStack(), None, []
        self.seen = self.slow = self.may_end = self.held = self.tx = None
        self.attempt_count = 0

    def close(self):
        self.disconnect()

    def disconnect(self):
        self.blocks.close()
        if self.db:
            self.db.close()

    def call(self, name, *args, **options):
        try:
            if hasattr(self, name):
                return plain(getattr(self, name)(*args, **options))
            return plain(invoke(self.db, name, args, options))
        except varve.VarveError as error:
            raise Failure(
                type(error).__name__,
                error,
                error.code,
                getattr(error, "revision", None),
                binary(getattr(error, "key", None)),
            ) from error
        except (TypeError, ValueError, RuntimeError) as error:
            raise Failure("UsageError", error) from error

    def connect(self, urls, **options):
        self.disconnect()
        self.db = self.open_client(urls, **self.options | options)

    def begin_calls(self, count, name, *args):
        """Makes the same call so many times at once, and does not wait."""
        self.calls = [self.pool.submit(self.call, name, *args) for _ in range(count)]

    def await_calls(self):
        return [call.result(WAIT_TIMEOUT_S) for call in self.calls]

    def increment_by_update(self, key, **options):
        return self.db.update(key, lambda item: str(item.json() + 1 if item else 1), **options)

    def update_to(self, key, value):
        return self.db.update(key, lambda _: value)

    def begin_blocked_update(self, key, **options):
        """Begins an increment whose function reads, and then waits for `finish_blocked_update`."""

        def increment(item):
            has_begun.set()
            return self.block_until(self.may_end, str(item.json() + 1 if item else 1))

        has_begun, self.may_end = threading.Event(), threading.Event()
        self.slow = self.pool.submit(self.db.update, key, increment, **options)
        return has_begun.wait(WAIT_TIMEOUT_S)

    def block_until(self, event, result):
        event.wait(WAIT_TIMEOUT_S)
        return result

    def finish_blocked_update(self):
        self.may_end.set()
        return self.slow.result(WAIT_TIMEOUT_S)

    def count_tries_of_concurrent_updates(self, key, callers):
        """Updates a key so many times at once, and returns how often the function has run."""

        def increment(item):
            tries.append(item)
            return str(item.json() + 1 if item else 1)

        tries = []
        with concurrent.futures.ThreadPoolExecutor(callers) as pool:
            list(pool.map(lambda _: self.db.update(key, increment), range(callers)))
        return len(tries)

    def transaction(self, steps, **options):
        """Runs a transaction whose function calls these methods, and returns their results. There
        are further steps: "once", "in_retry" and "each_time" make a call outside of the
        transaction, in its first attempt, its second or all, and "throw" raises a ValueError. See
        transactions.py."""

        def perform(tx, name, args, options):
            if name == "throw":
                raise ValueError("thrown by the function")
            due_in_attempt = {"once": 1, "in_retry": 2, "each_time": self.attempt_count}
            if name not in due_in_attempt:
                return invoke(tx, name, args, options)
            if due_in_attempt[name] == self.attempt_count:
                try:
                    self.call(*args, **options)
                except Failure as failure:  # the transaction must see the client's own exception
                    raise failure.__cause__ from None
            return None

        def attempt(tx):
            self.tx, self.attempt_count = tx, self.attempt_count + 1
            return [perform(tx, *step) for step in steps]

        self.attempt_count = 0
        return self.db.transaction(self.as_function(attempt), **options)

    def put_by_transaction(self, key, value, **options):
        return self.db.transaction(lambda tx: tx.put(key, value), **options)

    def count_commits_of_workers(self, keys_by_worker, total):
        """Each worker adds 1 to all its keys in one transaction after the other, until there are
        `total` commits. Returns the number of each worker."""

        def work(worker):
            def increment(tx):
                for key in keys_by_worker[worker]:
                    item = tx.get(key)
                    tx.put_json(key, item.json() + 1 if item else 1)

            while sum(commits) < total:
                self.db.transaction(self.as_function(increment))
                commits[worker] += 1

        commits = [0] * len(keys_by_worker)
        list(self.pool.map(work, range(len(commits))))
        return commits

    def as_function(self, attempt):
        return attempt

    def attempts(self):
        """How often the function of the last transaction has run."""
        return self.attempt_count

    def await_absence(self, key):
        until(lambda: self.db.get(key) is None)

    def use_last_transaction(self, name, *args):
        return invoke(self.tx, name, args, {})

    def get_at_once(self, keys):
        """Gets these keys in one transaction, without waiting for one before the next."""
        return self.db.transaction(self.as_function(lambda tx: list(self.pool.map(tx.get, keys))))

    def mirror(self, prefix):
        def on_change(mirror):
            self.seen = {"stale": mirror.stale, "keys": list(mirror)}

        self.copy = self.db.mirror(prefix, on_change=on_change)
        self.blocks.callback(self.copy.close)

    def open_quiet_mirror(self, prefix):
        """Like `mirror`, without the callback, which lists all keys."""
        self.copy = self.db.mirror(prefix)
        self.blocks.callback(self.copy.close)

    def mirror_size(self):
        return len(self.copy)

    def mirror_revision(self):
        return self.copy.revision

    def sizes_by_each_read(self, key):
        """The size of a key's value by `get`, by `range`, and in a mirror."""
        self.open_quiet_mirror(key)
        items = self.db.get(key), *self.db.range(key), *self.copy.values()
        return [len(item.value) for item in items]

    def close_mirror(self):
        self.copy.close()

    def last_callback(self):
        """What the mirror's callback has seen when it last ran."""
        return self.seen

    def read_mirror(self):
        return {
            "stale": self.copy.stale,
            "values": {key: item.text for key, item in self.copy.items()},
        }

    def mirror_has(self, key):
        return key in self.copy

    def batch(self, ops, lock=None):
        """With `lock`, the name of a holder, it is guarded by that holder's lock."""
        with self.locks[lock]["entered"].result().batch() if lock else self.db.batch() as batch:
            for name, args, options in ops:
                invoke(batch, name, args, options)
        return batch.result

    def commit_twice(self, key):
        batch = self.db.batch().add(key)
        batch.commit()
        batch.commit()

    def watch(self, prefix, **options):
        self.feed = self.db.watch(prefix, **options)

    def next_commit(self):
        return self.pool.submit(next, self.feed).result(WAIT_TIMEOUT_S)

    def begin_lock(self, name, key, **options):
        """A holder with this name begins a `with` block for the lock. This does not wait until it
        has the lock, as `await_lock` does. `end_lock` leaves the block."""

        def hold():
            try:
                with self.db.lock(key, **options) as lock:
                    entered.set_result(lock)
                    ends.wait(WAIT_TIMEOUT_S)
            except Exception as error:
                if not entered.done():
                    entered.set_exception(error)
                raise

        entered, ends = concurrent.futures.Future(), threading.Event()
        self.locks[name] = {"entered": entered, "ends": ends, "ended": self.pool.submit(hold)}

    def take_lock(self, key, **options):
        """Without a `with` block. Returns the holder's id."""
        self.held = self.db.lock(key, **options)
        return self.held.id

    def release_lock(self):
        self.held.release()

    def await_lock(self, name):
        lock = self.locks[name]["entered"].result(WAIT_TIMEOUT_S)
        return {"id": lock.id, "revision": lock.revision, "lost": lock.lost.is_set()}

    def await_loss(self, name):
        return self.locks[name]["entered"].result().lost.wait(WAIT_TIMEOUT_S)

    def end_lock(self, name):
        self.locks[name]["ends"].set()
        self.locks[name]["ended"].result(WAIT_TIMEOUT_S)


class Blocking:
    """Gives an object of varve.aio the blocking interface. `loop` runs in another thread."""

    def __init__(self, target, loop):
        self.target, self.loop = target, loop

    def wait(self, awaitable):
        async def run():
            return await awaitable

        return asyncio.run_coroutine_threadsafe(run(), self.loop).result(WAIT_TIMEOUT_S)

    def call_in_loop(self, function, *args, **options):
        """Objects of asyncio are not thread-safe, so even a call that does not wait belongs in the
        loop's thread. `anext` also ties a generator to the loop, which closes it once it has been
        dropped. Otherwise this thread would close its TLS connection while the loop reads it."""

        async def call():
            return function(*args, **options)

        return self.wait(call())

    def wrap(self, result):
        if inspect.isawaitable(result):
            return self.wrap(self.wait(result))
        if inspect.isasyncgen(result):
            return iter(lambda: self.wait(self.call_in_loop(anext, result, None)), None)
        if inspect.ismethod(result):
            return lambda *args, **options: self.wrap(self.call_in_loop(result, *args, **options))
        if isinstance(result, contextlib.AbstractAsyncContextManager):
            return Blocking(result, self.loop)
        return result

    def __getattr__(self, name):
        return self.wrap(getattr(self.target, name))

    def __contains__(self, key):
        return key in self.target

    def __len__(self):
        return len(self.target)

    def __bool__(self):
        return bool(self.target)

    def __enter__(self):
        return self.__aenter__()

    def __exit__(self, *error):
        return self.__aexit__(*error)


class AsyncioDriver(PythonDriver):
    def __init__(self, ca_file=None):
        require_module("httptools")
        require_module("varve.aio")
        super().__init__(ca_file)
        self.loop = asyncio.new_event_loop()
        threading.Thread(target=self.loop.run_forever, daemon=True).start()

    def close(self):
        super().close()
        asyncio.run_coroutine_threadsafe(self.loop.shutdown_asyncgens(), self.loop).result()
        self.loop.call_soon_threadsafe(self.loop.stop)

    def open_client(self, urls, **options):
        return Blocking(varve.aio.connect(urls, **options), self.loop)

    def as_function(self, attempt):
        return lambda tx: asyncio.to_thread(attempt, Blocking(tx, self.loop))

    async def block_until(self, event, result):
        return await asyncio.to_thread(super().block_until, event, result)

    def await_loss(self, name):
        return self.db.wait(self.locks[name]["entered"].result().lost.wait())


class JavaScriptDriver:
    """A subclass has `perform`, which passes a command to driver.js and returns its reply."""

    def call(self, name, *args, **options):
        reply = json.loads(self.perform(json.dumps([name, args, options])))
        if "error" in reply:
            raise Failure(**reply["error"])
        return reply.get("result")


class NodeDriver(JavaScriptDriver):
    COMMAND = ["node", "--no-warnings"]
    CA_VARIABLE = "NODE_EXTRA_CA_CERTS"

    def __init__(self, ca_file=None, **variables):
        require_program(self.COMMAND[0])
        self.process = subprocess.Popen(
            [*self.COMMAND, HERE / "pipe.js"],
            env=clean_env({**QUIET_RUNTIMES, self.CA_VARIABLE: ca_file, **variables}),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            encoding="utf-8",
        )

    def close(self):
        self.process.communicate()

    def perform(self, command):
        print(command, file=self.process.stdin, flush=True)
        return self.process.stdout.readline()


class NodeFetchDriver(NodeDriver):
    """Passes `fetch` to the client, which then doesn't use node:http."""

    def __init__(self, ca_file=None, **variables):
        super().__init__(ca_file, PASS_FETCH="1", **variables)


class DenoDriver(NodeDriver):
    COMMAND = ["deno", "run", "--allow-all"]
    CA_VARIABLE = "DENO_CERT"


class BunDriver(NodeDriver):
    COMMAND = ["bun", "run"]


class WebSite(http.server.ThreadingHTTPServer):
    """Serves the files of a folder to a browser, at another origin than that of any varved."""

    class Handler(http.server.SimpleHTTPRequestHandler):
        def log_message(self, *_):
            pass

    def __init__(self, folder):
        super().__init__(("127.0.0.1", 0), functools.partial(self.Handler, directory=folder))
        self.origin = "http://localhost:%d" % self.server_port
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def close(self):
        self.shutdown()
        self.server_close()


class ChromiumDriver(JavaScriptDriver):
    def __init__(self, ca_file=None):
        self.browser, self.site = Browser(), WebSite(TOP)
        if ca_file:  # Chromium takes no CA from a file
            self.browser.call("Security.setIgnoreCertificateErrors", ignore=True)
        self.tab = Tab(self.browser)
        self.tab.open("%s/%s/" % (self.site.origin, HERE.relative_to(TOP)))

    def close(self):
        self.browser.close()
        self.site.close()

    def perform(self, command):
        return self.tab.run(
            'import("./driver.js").then((driver) => driver.perform(%s))' % json.dumps(command)
        )
