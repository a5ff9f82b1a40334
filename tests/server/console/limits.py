"""Checks the speed of the console.

With 1 million keys, values of 16 MiB or 10,000 changes a second, each screen must appear within
1 s, and no task of the page may take 200 ms of processor time. That needs a quiet machine, so it is
not in the suite. It takes about a minute.

Usage: VARVED=build/src/programs/varved PYTHONPATH=tests/support/python \\
           python3 tests/server/console/limits.py
"""

import contextlib
import random
import sys
import time

from chromium import Browser, Tab
from constants import MIB
from harness import RAW, Daemon
from pictures import NDJSON, fill, url_of

SCREEN_MS, TASK_MS = 1000, 200
LINE = b"A line of text, as in a log.\n"
# Each has 16 MiB, and takes another path through the code that shows a value.
VALUES = {
    "text": LINE * (16 * MIB // len(LINE)),
    "json": (b"[" + b'{"a":[1,"b"]},' * MIB * 2)[: 16 * MIB],
    "bytes": random.Random(1).randbytes(16 * MIB),
    "controls": b"a\1" * (8 * MIB),
    "line": b"x" * 16 * MIB,
}
NEXT_FRAME = "new Promise((done) => requestAnimationFrame(() => setTimeout(done)))"


class TracedTab(Tab):
    """A tab that records how long the tasks of its page take."""

    def notice(self, event, params):
        if event == "Tracing.dataCollected":
            self.events += params["value"]
        elif event == "Tracing.tracingComplete":
            self.is_tracing = False

    def start_trace(self):
        self.events, self.is_tracing = [], True
        self.call("Tracing.start", categories="-*,disabled-by-default-devtools.timeline")

    def longest_task_ms(self):
        """Processor time of the page's main thread, since start_trace."""
        self.call("Tracing.end")
        while self.run("true") and self.is_tracing:
            time.sleep(0.05)
        threads = {
            (event["pid"], event["tid"])
            for event in self.events
            if event.get("args", {}).get("name") == "CrRendererMain"
        }
        return (
            max(
                event.get("tdur", 0)
                for event in self.events
                if event["name"] == "RunTask" and (event["pid"], event["tid"]) in threads
            )
            / 1000
        )


def main(tab):
    misses = []

    @contextlib.contextmanager
    def measure(name, is_screen=True):
        """Notes a miss if a task takes too long, or if a screen appears too late."""
        tab.start_trace()
        begin = time.monotonic()
        yield
        tab.run(NEXT_FRAME)
        took_ms = 1000 * (time.monotonic() - begin)
        task_ms = tab.longest_task_ms()
        if task_ms >= TASK_MS or is_screen and took_ms > SCREEN_MS:
            misses.append(name)
        print("%-28s %6d ms, longest task %4d ms" % (name, took_ms, task_ms))

    daemon = Daemon().start()
    fill(daemon, count=1000000, value_bytes=10)
    for name, value in VALUES.items():
        daemon.request("PUT", "/kv/large/" + name, value, RAW)
    daemon.request("POST", "/admin/flush?wait=true")
    tab.open(url_of(daemon) + "#new")
    with measure("loading, and status"):
        tab.open(url_of(daemon))
        tab.wait_for_text("Layers")
    for fragment, selector in [
        ("keys", "td"),
        ("keys?prefix=order/", "td"),
        *(("value?key=large/" + name, "pre") for name in VALUES),
    ]:
        with measure(fragment):
            tab.go("#" + fragment)
            tab.wait_for_text("", selector)

    with open(daemon.dir + "/upload", "wb") as file:
        file.write(VALUES["bytes"])
    tab.go("#new?prefix=upload")
    tab.choose_file(file.name)
    with measure("uploading 16 MiB", is_screen=False):
        tab.click("Save")
        tab.wait_for_text("16 MiB")

    tab.go("#live")
    tab.click("Start")
    tab.wait_for_text("Following")
    lines = "\n".join('{"key":"hot/%d","value":""}' % number for number in range(100))
    with measure("10 s of 10,000 changes", is_screen=False), daemon.connect() as conn:
        begin = time.monotonic()
        for tick in range(1000):  # 100 batches a second, each of 100 keys
            conn.request("POST", "/kv/batch?sync=false", lines, NDJSON)
            time.sleep(max(0, begin + tick / 100 - time.monotonic()))
    with measure("the last of them"):
        tab.wait_for_text("100,000 changes", ".muted")
    return "over the limits: " + ", ".join(misses) if misses else 0


with contextlib.closing(Browser()) as browser:
    sys.exit(main(TracedTab(browser)))
