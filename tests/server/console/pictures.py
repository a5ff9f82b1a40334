"""Takes pictures of the console.

Usage: pictures.py status FILE    the status of a lively store: config/guides/console.png
       pictures.py all FOLDER     each screen: light, dark and narrow, for a look after a change
       pictures.py keys FOLDER, pictures.py troubles FOLDER    two parts of these

The environment variable VARVED names the daemon's program, and PYTHONPATH must have
tests/support/python. `status` needs Debian's packages pngquant and fonts-inter. The picture of a
full disk is taken only as root.
"""

import contextlib
import functools
import json
import math
import os
import random
import subprocess
import sys
import threading
import time

from chromium import Browser, Tab
from cluster import Site, shard
from harness import RAW, TOP, Daemon, b64
from tokens import digest, use_token_file

# The width, height and colour scheme of each picture of a screen.
LOOKS = {"light": (1180, 860, "light"), "dark": (1180, 860, "dark"), "narrow": (360, 1300, "light")}
NDJSON = [("Content-Type", "application/x-ndjson")]
SAMPLES = {
    "config/shop.json": b'{"name":"Lakeside Books","open":true,"order_id":90071992547409931,'
    b'"currencies":["EUR","SEK"],"shipping":{"free_above":49.90,"zones":[]}}',
    "config/motd": "Welcome back!\nWe are closed on Midsummer’s Eve. \u202eevil".encode(),
    "config/logo.png": b"\x89PNG\r\n\x1a\n" + bytes(range(256)),
    "session/7f3a?ttl=3600": b"ada",
    "visits": b"48213",
    "maintenance?ttl=900": b"off",
}


def fill(daemon, count, value_bytes):
    """Writes `count` orders and the SAMPLES. Multiplying by the prime 7919 shuffles the orders."""
    source = random.Random(1)
    with daemon.connect() as conn:
        for first in range(0, count, 5000):
            lines = (
                '{"key":"order/%07d","value":"%s"}'
                % (number * 7919 % count, b64(source.randbytes(value_bytes)))
                for number in range(first, min(first + 5000, count))
            )
            answer = conn.request("POST", "/kv/batch?sync=false", "\n".join(lines), NDJSON)
            assert answer.status == 200, answer
        for target, value in SAMPLES.items():
            conn.request("PUT", "/kv/" + target, value, RAW)


@contextlib.contextmanager
def traffic(daemon):
    """Sends reads and writes meanwhile, at a rate that rises and falls, so that the graphs move."""
    ends = threading.Event()

    def work():
        with daemon.connect() as conn:
            while not ends.wait(0.01):
                swell = math.sin(time.monotonic() / 5) + math.sin(time.monotonic() / 1.7) / 3
                for _ in range(round(12 + 4 * swell)):
                    conn.request("GET", "/kv/order/%07d" % random.randrange(100000))
                conn.request(
                    "PUT",
                    "/kv/cart/%d?sync=false" % random.randrange(9999),
                    json.dumps({"items": [1] * random.randrange(200)}),
                    RAW,
                )

    worker = threading.Thread(target=work)
    worker.start()
    try:
        yield
    finally:
        ends.set()
        worker.join()


def lively_store():
    """A running daemon with a backup, and a million keys in several levels."""
    daemon = Daemon(["--memtable-bytes=4MiB", "--table-bytes=4MiB"])
    os.mkdir(daemon.dir + "/backups")
    daemon.args += ["--backup-dir", daemon.dir + "/backups"]
    fill(daemon.start(), count=1000000, value_bytes=100)
    daemon.request("POST", "/admin/backup", {"name": "monday"})
    return daemon


def url_of(daemon):
    return "http://127.0.0.1:%d/ui" % daemon.port


def take_status(tab, path):
    daemon = lively_store()
    with traffic(daemon):
        tab.set_viewport(1120, 776, scale=2)
        tab.open(url_of(daemon))
        time.sleep(60)  # lets the graphs fill
        daemon.request("POST", "/admin/flush?wait=true")
        time.sleep(15)
        tab.save_picture(path)
    subprocess.run(
        ["pngquant", "--force", "--strip", "--speed=1", "--output", path, path], check=True
    )


def take_looks(tab, folder, name, text):
    """Waits until the page has the text, and takes a picture in each of the LOOKS."""
    os.makedirs(folder, exist_ok=True)
    tab.wait_for_text(text)
    for look, settings in LOOKS.items():
        tab.set_viewport(*settings)
        time.sleep(0.5)
        tab.save_picture("%s/%s-%s.png" % (folder, name, look))


def take_keys(tab, folder):
    take = functools.partial(take_looks, tab, folder)
    daemon = Daemon().start()
    fill(daemon, count=100000, value_bytes=100)
    daemon.request(
        "PUT", "/kv/config/console.png", (TOP / "config/guides/console.png").read_bytes(), RAW
    )
    tab.open(url_of(daemon) + "#keys")
    tab.click("Folder sizes")
    take("sizes", "100,000 keys")
    tab.type("[aria-label=Filter]", "1234")
    tab.wait_for_text("01234", "td")
    tab.click("Stop")
    take("filter-stopped", "Stopped")
    tab.click("Continue")
    take("filter", "20 matches")
    tab.go("#keys?prefix=order/&reverse=true")
    take("reversed", "0099999")
    tab.go("#value?key=config/console.png")
    take("image", "Image")
    tab.go("#value?key=config/shop.json")
    tab.click("Edit")
    take("editor", "Save on one line")
    tab.type("textarea", '{"open": true,}')
    tab.run("((e) => (e.value = 'other', e.onchange()))(document.querySelector('select'))")
    tab.type(".ttl", "1h30m")
    tab.click("Save")
    take("broken-json", "not valid JSON")
    tab.click("Cancel")


def take_all(tab, folder):
    take = functools.partial(take_looks, tab, folder)
    tab.open(url_of(Daemon().start()))
    take("empty-status", "Layers")
    tab.go("#keys")
    take("empty-keys", "No keys yet")
    tab.go("#new")
    take("new", "Expires")

    daemon = Daemon()
    use_token_file(daemon, "ada read %s\n" % digest("secret"))
    tab.open(url_of(daemon.start()))
    take("sign-in", "Paste a token")
    tab.type("dialog input", "secret")
    tab.press("Enter")
    take("signed-in", "Layers")

    daemon = lively_store()
    with traffic(daemon):
        tab.open(url_of(daemon))
        time.sleep(10)
        take("status", "Layers")
        tab.go("#live")
        tab.click("Start")
        take("live", "cart/")
    for name, fragment, text in (
        ("keys", "keys", "visits"),
        ("million", "keys?prefix=order/", "Next page"),
        ("hex", "value?key=config/logo.png", "PNG"),
        ("text", "value?key=config/motd", "Eve"),
        ("json", "value?key=config/shop.json", "Lakeside"),
    ):
        tab.go("#" + fragment)
        take(name, text)
    tab.click("Edit")
    tab.wait_for_text("Save")
    daemon.request("PUT", "/kv/config/shop.json", '{"open":false}', RAW)
    tab.click("Save")
    take("conflict", "Not saved")
    tab.go("#keys?prefix=order/")
    tab.click("Delete all")
    take("delete", "1,000,000")
    tab.go("#status")
    tab.wait_for_text("Layers")
    daemon.kill()
    take("silent", "No response")
    take_keys(tab, folder)
    take_troubles(tab, folder)


def take_troubles(tab, folder):
    take = functools.partial(take_looks, tab, folder)
    with contextlib.ExitStack() as stack:
        daemon = Daemon()
        os.mkdir(daemon.data_dir)
        if os.geteuid() == 0:
            subprocess.run(
                ["mount", "-t", "tmpfs", "-o", "size=32m", "varve", daemon.data_dir], check=True
            )
            stack.callback(subprocess.run, ["umount", daemon.data_dir])
            stack.callback(daemon.start().kill)
            while (
                daemon.request("PUT", "/raw/%f" % time.time(), random.randbytes(99999)).status
                == 200
            ):
                pass
            tab.open(url_of(daemon))
            take("disk-full", "Disk full")

        site = stack.enter_context(contextlib.closing(Site()))
        nodes = site.group("east").start().nodes
        nodes[2].kill()
        fill(nodes[0], count=20000, value_bytes=100)
        nodes[0].request("POST", "/admin/flush?wait=true")
        tab.sign_in_at(nodes[0])
        take("cluster", "silent")
        (west,) = site.group("west", 1).start().nodes
        shard(east=nodes[0], west=west)
        take("groups", "Groups")
        tab.go("#keys")
        take("group-keys", "order/")
        tab.go("#status")
        west.kill()
        take("group-down", "Group west is down")
        nodes[1].kill()
        take("cut-off", "No quorum")


if __name__ == "__main__":
    TAKE = {"status": take_status, "all": take_all, "keys": take_keys, "troubles": take_troubles}
    if len(sys.argv) != 3 or sys.argv[1] not in TAKE:
        sys.exit(__doc__)
    with contextlib.closing(Browser()) as browser:
        TAKE[sys.argv[1]](Tab(browser), sys.argv[2])
