"""The screens of the console, in a real Chromium. test_daily_work.py has those tests that need a
large store."""

import base64
import contextlib
import http.server
import json
import os
import re
import shutil
import signal
import subprocess
import threading
import time

import pytest

from cluster import LONG_TIMEOUTS, open_site, shard, start_groups
from console_case import ROWS, ConsoleCase, origin_of
from harness import RAW, free_port, percent, require_built, require_program
from nemesis import ALWAYS, fault_switches
from tokens import digest, write_private

pytestmark = pytest.mark.integration

ROOT = [("Authorization", "Bearer root-secret")]
ATTACKS = ['<img src=x onerror="window.attacked=1">', "<script>window.attacked=1</script>",
           '"><svg onload=window.attacked=1>', "javascript:window.attacked=1", "${attacked=1}"]
CHANGED_KEYS = "tbody td:nth-child(3)"

browser = tab = None


def setUpModule():
    global browser, tab
    tab = ConsoleCase.open_tab()
    browser = tab.browser


@pytest.mark.gate
class Keys(ConsoleCase):
    def test_markup_stays_text(self):
        self.open("#live?prefix=" + self.prefix)
        tab.click("Start")
        tab.wait_for_text("Following")
        keys = sorted(self.prefix + attack for attack in ATTACKS)
        for key in keys:
            self.put(key.encode(), json.dumps({key: key}).encode())
        self.wait_for(CHANGED_KEYS, keys[::-1])
        tab.go("#keys?by=none&prefix=" + self.prefix)
        self.wait_for(ROWS, keys)
        for key in keys:
            self.show(key.encode())
            self.assertEqual((tab.text("h1"), json.loads(tab.text("pre"))), (key, {key: key}))
        for attack in map(percent, map(str.encode, ATTACKS)):
            for fragment, text in (("keys?prefix=%s&by=%s" % (attack, attack), "No key begins"),
                                   ("keys?prefix=~&after=" + attack, "No more keys"),
                                   (attack, "Ready")):
                tab.go("#" + fragment)
                tab.wait_for_text(text)
        for fragment, text in (("__proto__", "Ready"), ("value?key=%&__proto__=1", "no such key")):
            tab.go("#" + fragment)
            tab.wait_for_text(text)
        self.assertEqual(tab.texts("main img, main script, main iframe"), [])

    def test_any_key_can_be_made_found_and_deleted(self):
        self.own_daemon().start()
        self.open()
        for key, shown in ((b"..", ".."), (b"%", "%"), (b"range", "range"), (b"\0", r"\x00"),
                           (b"a+b &#?=%41", "a+b &#?=%41"), (b"\\x41\n", r"\\x41\x0a"),
                           ("é\u202egnp.exe".encode(), r"é\u{202e}gnp.exe"),
                           (b"\xed\xa0\x80\xc3", r"\xed\xa0\x80\xc3"),
                           (b"\xff" * 4096, r"\xff" * 4096)):
            with self.subTest(key=key[:20]):
                tab.go("#new")
                tab.type("input.key", shown)
                tab.type("textarea", "größer")
                self.save()
                self.assertEqual(self.request("GET", "/kv?raw&key=" + percent(key)).body,
                                 "größer".encode())
                tab.go("#keys")
                tab.click(shown[:100], "td a")
                tab.click("Delete…")
                self.assertEqual(tab.text("h1"), shown)
                tab.click("Delete", "dialog button")
                tab.wait_for_text("No keys yet")

    def test_the_server_pages_searches_and_counts(self):
        names = ["%03d" % number for number in range(250)]
        self.batch([self.put_op(name, b"") for name in names + ["a/1", "a/2", "b:1", "b:2"]])
        self.open("#keys?prefix=" + self.prefix)
        self.wait_for(ROWS, names[:100])
        tab.click("Next page")
        self.wait_for(ROWS, names[100:200])
        tab.click("Next page")
        self.wait_for(ROWS, names[200:] + ["a/", "b:1", "b:2"])
        tab.run("history.back()")
        self.wait_for(ROWS, names[100:200])
        tab.type("input.key", self.prefix + "24")
        self.wait_for(ROWS, names[240:])
        self.assertFalse([url for _, url in tab.requests if "count_only" in url])
        tab.click("Count")
        tab.wait_for_text("10 keys")
        tab.go("#keys?by=:&prefix=" + self.prefix + "b")
        self.wait_for(ROWS, [self.prefix + "b:"])
        tab.click("b:", "td a")
        self.wait_for(ROWS, ["1", "2"])

    def test_times_of_change_and_folder_sizes(self):
        self.batch([self.put_op("a/1", bytes(3000)), self.put_op("a/b/2", bytes(100000)),
                    {**self.put_op("k", b""), "modified_at_ms": int(time.time() - 259200) * 1000}])
        self.open("#keys?prefix=" + self.prefix)
        self.wait_for("tbody time", ["3 d ago"])
        self.assertFalse([url for _, url in tab.requests if "count_only" in url])
        tab.click("Folder sizes")
        self.wait_for("tbody td:nth-child(3)", ["101 KiB2 keys", "0 B"])
        tab.click("Count")
        tab.wait_for_text("3 keys · 101 KiB")
        self.show(self.key("k"))
        self.assertIn("changed 3 d ago", tab.text("main p"))

    def test_only_short_values_are_read_and_only_as_ranges(self):
        large = bytes(500_000)
        values = {"a-x": b'{\n  "a": 1}', "b": large, "c-x": ATTACKS[0].encode(), "d": b"\xff\0",
                  "e/1": large, "f-x": b"y" * 1000}
        self.batch([self.put_op(name, value) for name, value in values.items()])
        self.open("#keys?prefix=" + self.prefix)
        shown = ['{ "a": 1}', "", ATTACKS[0], r"\xff\x00", "", "y" * 120 + "…"]
        self.wait_for("tbody td:nth-child(2)", shown)
        tab.type("[aria-label=Filter]", "-x")
        self.wait_for("tbody td:nth-child(2)", [shown[0], shown[2], shown[5]])

        # A read of a single key would keep that key in a cache.
        for _, url in tab.requests:
            if target := re.search("/(kv|raw).*", url):
                self.assertRegex(target[0], r"^/kv/range\?")
                self.assertLess(len(self.request("GET", target[0]).body), 10_000)

    def test_deleting_a_folder_wants_its_prefix(self):
        self.batch([self.put_op(name, b"") for name in ("a", "a/1", "a/b/2", "a0")])
        self.open("#keys?prefix=" + self.prefix + "a/")
        tab.click("Delete all")
        tab.type("dialog input", self.prefix + "a")
        tab.click("Delete 2 keys", "dialog button")
        tab.press("Enter")
        self.assertEqual(self.writes(), [])
        tab.type("dialog input", self.prefix + "a/")
        tab.press("Enter")
        tab.wait_for_text("No key begins")
        self.assertEqual([item["key"] for item in self.scan("prefix=" + self.prefix)["items"]],
                         [self.prefix + "a", self.prefix + "a0"])
        tab.go("#keys")
        tab.wait_for_text("Count")
        self.assertNotIn("Delete", tab.text("main"))

    def test_keyboard_alone(self):
        def choose(text):
            for _ in range(30):
                tab.press("Tab")
                if tab.run("document.activeElement.textContent") == text:
                    return tab.press("Enter")
            raise AssertionError("Tab never reaches " + text)
        self.own_daemon().start()
        self.put(b"shop/price", b"1")
        self.open()
        for text in ("Keys", "shop/", "price", "Edit"):
            tab.wait_for_text(text, "a, button")
            choose(text)
        tab.until("document.activeElement.tagName == 'TEXTAREA'")
        tab.call("Input.insertText", text="1")
        choose("Save")
        tab.wait_for_text("Edit", "button")
        self.assertEqual(self.get(b"shop/price"), b"11")
        choose("Delete…")
        tab.press("Escape")
        tab.until("!document.querySelector('dialog').open")
        tab.until("document.activeElement.textContent == 'Delete…'")
        tab.press("Enter")
        tab.wait_for_text("permanently")
        choose("Delete")
        tab.wait_for_text("No key begins")

    def test_a_narrow_screen_does_not_scroll_sideways(self):
        key = self.key("x" * 300)
        self.put(key, b"y" * 5000, "?ttl=86400")
        tab.set_viewport(width=360, scheme="dark")
        self.addCleanup(tab.set_viewport)
        self.open()
        for fragment, text in (("status", "Layers"), ("keys?prefix=" + self.prefix, "xxx"),
                               ("value?key=" + key.decode(), "yyy"), ("new", "Expires"),
                               ("live", "Start")):
            tab.go("#" + fragment)
            tab.wait_for_text(text)
            self.assertLessEqual(tab.run("document.documentElement.scrollWidth"), 360, fragment)


@pytest.mark.gate
class Values(ConsoleCase):
    def test_an_unchanged_save_keeps_bytes_and_expiry(self):
        self.open()
        for number, value in enumerate((
                b'{ "id": 90071992547409931, "id": 1.10,\n\t"a": [ ] }\n', b"", b"\n\n a\0b ",
                "\ufeff\ufeffé😀\u202e".encode())):
            key = self.key(str(number))
            self.put(key, value, "?ttl_ms=86400123" if number % 2 else "")
            before = self.item(key)
            self.edit(key)
            self.save()
            after = self.item(key)
            self.assertGreater(after.pop("revision"), before.pop("revision"))
            self.assertGreaterEqual(after.pop("modified_at_ms"), before.pop("modified_at_ms"))
            self.assertEqual(after, before)
        self.edit(key)
        tab.type("textarea", "new")
        tab.run("document.querySelector('select').value = 0")
        self.save()
        self.assertEqual(self.get(key), "\ufeffnew".encode())
        self.assertNotIn("expires_at", self.item(key))

    def test_views(self):
        self.put(self.key(), '{"id":90071992547409931,"id":[1.10,{}],"s":"\\",\u202e"}'.encode())
        self.open()
        self.show(self.key())
        self.assertEqual(tab.text("pre"), '{\n  "id": 90071992547409931,\n  "id": [\n    1.10,\n'
                                          '    {}\n  ],\n  "s": "\\",\\u{202e}"\n}')
        tab.click("Hex")
        tab.wait_for_text('0000  7b 22 69 64 22 3a 39 30 30 37 31 39 39 32 35 34  '
                          '{"id":9007199254\n0010')
        self.put(self.key("large"), b"a" + "é".encode() * (1 << 20))
        self.show(self.key("large"))
        self.assertEqual((tab.text("main p b"), tab.text("pre")), ("2 MiB", "a" + "é" * 32767))

    def test_only_a_file_replaces_what_a_textarea_would_alter(self):
        path, content = browser.dir + "/upload", bytes(range(251)) * 4000
        with open(path, "wb") as file:
            file.write(content)
        self.open()
        for name, value in (("cr", b"a\r\n\n"), ("bytes", b"\xff"), ("big", b"a" * (2 ** 20 + 1))):
            self.put(self.key(name), value, "?ttl=86400")
            before = self.item(self.key(name))
            self.edit(self.key(name))
            tab.wait_for_text("", "textarea:disabled")
            tab.choose_file(path)
            self.save()
            self.assertEqual(self.get(self.key(name)), content)
            self.assertEqual(self.item(self.key(name))["expires_at"], before["expires_at"])
        self.assertEqual(len(self.writes()), 3)

        browser.call("Browser.setDownloadBehavior", behavior="allow", downloadPath=browser.dir)
        tab.click("Download")
        self.daemon.until(lambda: os.path.exists(browser.dir + "/big") and
                          os.path.getsize(browser.dir + "/big") == len(content))
        with open(browser.dir + "/big", "rb") as file:
            self.assertEqual(file.read(), content)

    def test_a_warning_before_broken_json(self):
        self.put(self.key(), b'{"on": true}')
        self.open()
        self.edit(self.key())
        for text in ('{"on": true,}', '{"on": tru}'):
            tab.type("textarea", text)
            tab.run("document.querySelector('[role=alert].warn')?.remove()")
            tab.click("Save")
            tab.wait_for_text("not valid JSON")
        self.assertEqual(self.writes(), [])
        self.save()
        self.assertEqual(self.get(self.key()), b'{"on": tru}')

    def test_any_time_to_live(self):
        self.open("#new?prefix=" + self.prefix)
        tab.until("((e) => (e.value = 'other', e.onchange(), true))"
                  "(document.querySelector('select'))")
        for text in ("", "90", "0s", "1h x"):
            tab.type(".ttl", text or " ")
            tab.click("Save")
            tab.wait_for_text("with units", "#problem")
        self.assertEqual(self.writes(), [])
        tab.type(".ttl", "2w 36h")
        self.save()
        self.assertAlmostEqual(self.item(self.key())["expires_at"], time.time() + 15.5 * 86400,
                               delta=600)

    def test_images(self):
        self.open()
        images = {kind: base64.b64decode(tab.run(
            "((canvas) => (canvas.getContext('2d'), canvas.toDataURL('image/%s')))(Object.assign("
            "document.createElement('canvas'), {width: 7}))" % kind).partition(",")[2])
            for kind in ("png", "jpeg", "webp")}
        images["gif"] = b"GIF89a\7\0\1\0\x80\0\0\0\0\0\0\0\0,\0\0\0\0\1\0\1\0\0\2\2D\1\0;"
        # With two long comments, the picture begins after the part that is shown as text.
        comment = b"\xff\xfe\xff\xff" + bytes(65533)
        images["large"] = b"\xff\xd8" + comment * 2 + images["jpeg"][2:]
        for name, image in images.items():
            self.put(self.key(name), image)
            self.show(self.key(name))
            tab.until("document.querySelector('pre img')?.naturalWidth == 7")

        self.put(self.key("a.svg"),
                 b'<svg xmlns="http://www.w3.org/2000/svg" onload="attacked=1"/>')
        self.put(self.key("a.gif"), b"GIF89a<script>window.attacked = 1</script>")
        for name, text in (("a.svg", "<svg"), ("a.gif", "47 49 46")):
            self.show(self.key(name))
            tab.wait_for_text(text, "pre")
            self.assertEqual(tab.texts("main img"), [])

    def test_two_editors(self):
        key = self.key("k")
        self.put(key, b"first")
        self.open()
        self.edit(key)
        tab.type("textarea", "mine")
        self.put(key, b"theirs", "?ttl=86400")
        tab.click("Save")
        tab.wait_for_text("theirs", "pre")
        self.assertEqual((self.get(key), tab.run("document.querySelector('textarea').value")),
                         (b"theirs", "mine"))
        self.assertEqual(len(self.writes()), 1)
        self.save()
        self.assertEqual(self.get(key), b"mine")
        self.assertIn("expires_at", self.item(key))

        self.put(key, b"later")
        tab.click("Delete…")
        tab.click("Delete", "dialog button")
        tab.wait_for_text("Not deleted")
        tab.go("#new?prefix=" + key.decode())
        tab.click("Save")
        tab.wait_for_text("Not saved")
        self.assertEqual(self.get(key), b"later")

    def test_a_draft_outlives_another_screen_and_a_lost_server(self):
        self.own_daemon().start()
        self.put(b"k", b"1")
        self.open()
        self.edit(b"k")
        tab.type("textarea", "2")
        tab.accepts = False
        tab.click("Keys")
        self.daemon.until(lambda: tab.run("1") and tab.accepts, "the page does not ask")
        tab.until("location.hash.startsWith('#value')")
        self.daemon.kill()
        tab.click("Save")
        tab.wait_for_text("may or may not have happened")
        self.daemon.start()
        self.assertEqual(self.get(b"k"), b"1")
        self.save()
        self.assertEqual(self.get(b"k"), b"2")


class Tokens(ConsoleCase):
    def setUp(self):
        super().setUp()
        self.own_daemon().args += ["--token-file", self.write_tokens("editor")]
        self.daemon.start()
        for key in ("shop/a", "other"):
            self.request("PUT", "/kv/" + key, b"stored", ROOT + RAW)

    def write_tokens(self, editor):
        lines = (("root", "read,write,admin", ""), ("reader", "read", ""), ("writer", "write", ""),
                 (editor, "read,write", ""), ("shop", "read,write", "prefix=shop/"))
        write_private(self.daemon.dir + "/tokens", "".join(
            "%s %s %s %s\n" % (name, scopes, digest(name + "-secret"), prefix)
            for name, scopes, prefix in lines))
        return self.daemon.dir + "/tokens"

    def sign_in(self, name):
        tab.type("dialog input", name + "-secret")
        tab.press("Enter")
        tab.wait_for_text(name, "#who")

    def test_an_administrator_creates_and_revokes_one(self):
        self.open("#tokens")
        self.sign_in("root")
        tab.click("New token")
        tab.type("dialog input", "app")
        tab.type("dialog input.key", "shop/")
        tab.click("Create", "dialog button")
        tab.wait_for_text("app", "td")
        token = [("Authorization", "Bearer " + tab.text("main code"))]
        self.assertEqual(self.request("GET", "/token", None, token).json(),
                         {"name": "app", "scopes": ["read"], "prefix64": "c2hvcC8"})

        tab.until("!document.querySelector('dialog').open")
        tab.click("Revoke")
        tab.click("Revoke", "dialog button")
        self.wait_for("td button, main code", [])
        self.assertEqual(self.request("GET", "/token", None, token).status, 401)

    def test_it_is_kept_for_the_tab_and_limits_what_is_offered(self):
        self.open("#value?key=other")
        tab.type("dialog input", "wrong")
        tab.press("Enter")
        tab.wait_for_text("unknown", "dialog")
        self.sign_in("reader")
        tab.wait_for_text("stored", "pre")
        self.assertEqual(tab.texts("main .bar button"), ["Copy", "Download"])
        tab.go("#keys?prefix=shop/")
        self.wait_for("main .button, main button:not(.copy)", ["Reverse", "Count", "Follow"])
        self.assertEqual(tab.run("[document.cookie, localStorage.length, sessionStorage.length, "
                                 "document.querySelectorAll('[type=password]').length]"),
                         ["", 0, 1, 0])
        self.assertNotIn("secret", repr(tab.requests) + tab.run("location.href"))

        tab.run("window.isOld = true")
        tab.call("Page.reload")
        tab.until("!window.isOld")
        self.wait_for(ROWS, ["a"])
        tab.click("Sign out")
        tab.wait_for_text("Paste a token")
        self.assertEqual(tab.run("sessionStorage.length"), 0)
        self.sign_in("writer")
        self.wait_for("nav a", ["Status", "New key"])
        tab.click("New key")
        tab.type("input.key", "made")
        tab.click("Save")
        tab.wait_for_text("Saved made")

    def test_one_for_a_prefix_starts_there(self):
        self.open()
        self.sign_in("shop")
        self.wait_for(ROWS, ["a"])
        tab.click("Live")
        tab.click("Start")
        tab.wait_for_text("Following")
        tab.click("Status")
        tab.wait_for_text("To see statistics")
        self.assertIn("Ready", tab.text("h1"))
        self.assertFalse([url for _, url in tab.requests if "/metrics" in url])

    def test_a_draft_outlives_a_revoked_one(self):
        self.open()
        self.sign_in("editor")
        self.edit(b"other")
        tab.type("textarea", "draft")
        self.revoke()
        tab.click("Save")
        self.sign_in("root")
        self.assertEqual(len(self.writes()), 1)
        self.save()
        self.assertEqual(self.request("GET", "/kv/other?raw", None, ROOT).body, b"draft")

    def test_a_revoked_one_ends_live(self):
        self.open("#live")
        self.sign_in("editor")
        tab.click("Start")
        tab.wait_for_text("Following")
        self.revoke()
        tab.wait_for_text("Sign in", "dialog")

    def revoke(self):
        self.write_tokens("another")
        self.daemon.signal(signal.SIGHUP)
        self.daemon.until(lambda: self.request(
            "GET", "/token", None, [("Authorization", "Bearer editor-secret")]).status == 401)


class Live(ConsoleCase):
    def followers(self):
        return self.request("GET", "/stats").json()["changes"]["followers"]

    def start(self):
        self.own_daemon()
        self.daemon.args += ["--backup-dir", self.daemon.dir + "/backups"]
        os.mkdir(self.daemon.args[-1])
        self.daemon.start()
        self.open("#live?prefix=" + self.prefix)
        tab.wait_for_text("Not following")
        self.assertFalse([url for _, url in tab.requests if "/changes" in url])
        tab.click("Start")
        tab.wait_for_text("Following")

    def expect(self, *names):
        self.wait_for(CHANGED_KEYS, [self.prefix + name for name in names])

    def test_it_resumes_after_a_pause_a_restart_and_a_restore(self):
        self.start()
        self.put(b"elsewhere", b"")
        self.put(self.key("1"), b"")
        self.expect("1")
        self.assertEqual(self.request("POST", "/admin/backup", {"name": "b"}).status, 200)
        tab.click("Pause")
        self.daemon.until(lambda: self.followers() == 0)
        self.delete(self.key("2"))
        tab.click("Resume")
        self.expect("2", "1")
        self.daemon.kill()
        tab.wait_for_text("Reconnecting")
        self.daemon.start()
        self.put(self.key("3"), b"")
        self.expect("3", "2", "1")
        self.assertNotIn("lost", tab.text("main"))

        self.daemon.stop()
        shutil.rmtree(self.daemon.data_dir)
        subprocess.run([require_built("VARVE_TOOL"), "restore", self.daemon.dir + "/backups/b",
                        self.daemon.data_dir], check=True, capture_output=True)
        self.daemon.start()
        tab.wait_for_text("History was lost")
        tab.wait_for_text("Following")
        self.put(self.key("4"), b"")
        self.expect("4", "3", "2", "1")
        # The revisions of a restored store are larger than any others.
        revision = self.item(self.key("4"))["revision"]
        self.assertEqual(tab.texts("tbody td:nth-child(5)")[0], str(revision))

    def test_it_keeps_the_last_lines(self):
        self.start()
        self.batch([self.put_op(str(number), b"") for number in range(2000)])
        self.expect(*map(str, range(1999, 1499, -1)))
        tab.wait_for_text("2,000 changes")

    def test_a_hidden_tab_holds_no_stream(self):
        self.start()
        other = browser.call("Target.createTarget", url="about:blank")["targetId"]
        try:
            tab.until("document.hidden")
            self.daemon.until(lambda: self.followers() == 0)
            self.put(self.key("1"), b"")
        finally:
            browser.call("Target.closeTarget", targetId=other)
            tab.call("Page.bringToFront")
        self.expect("1")
        tab.click("Keys")
        self.daemon.until(lambda: self.followers() == 0)


class Status(ConsoleCase):
    def test_figures_and_silence(self):
        self.own_daemon().start()
        self.batch([self.put_op(str(number), b"") for number in range(7)])
        self.request("POST", "/admin/flush?wait=true")
        self.open(path="/ui/")
        tab.wait_for_text("7 entries · 1 table", ".layers li")
        self.assertIn("Ready", tab.text("h1"))
        self.assertIn(self.request("GET", "/version").json()["version"], tab.text(".state"))
        self.assertNotRegex(tab.text("main"), "NaN|undefined|null|Infinity")
        self.assertRegex(tab.text("main"), r"Table files\d+ BLive data in themabout \d+ B")
        history = self.request("GET", "/changes?wait=0").json()["history"]
        self.request("POST", "/offsite?history=%s&age_ms=%d" % (history, 3 * 86400 * 1000 + 60000))
        tab.until(r"/Offsite backup\s*3 d/.test(document.querySelector('main').innerText)")
        self.daemon.kill()
        tab.wait_for_text("These figures are", ".state")
        tab.wait_for_text("7 entries", ".stale")
        self.daemon.start()
        tab.wait_for_text("Ready", "h1")
        tab.until("!document.querySelector('.stale')")

    def test_how_full_each_cache_is(self):
        self.own_daemon("--cache", "'tmp/ 1h, a/ 1MiB, é%41\\/ 2GiB'").start()
        self.put(b"a/1", bytes(512 << 10))
        self.open()
        other = [r'é%41\\/', "0 B of 2 GiB", "0 %"]
        self.wait_for(".caches td", ["a/", "512 KiB of 1 MiB", "50 %", *other])
        self.request("DELETE", "/kv?prefix=a/")
        self.wait_for(".caches td", ["a/", "0 B of 1 MiB", "0 %", *other])

    def test_a_full_disk(self):
        switches = fault_switches(self.own_daemon().dir)
        self.daemon.env = switches.env()
        self.daemon.start()
        switches.set("disk_full", ALWAYS)
        self.daemon.until(lambda: self.request("PUT", "/raw/k", bytes(1 << 20)).status == 507)
        self.open()
        tab.wait_for_text("Disk full", "h1.bad")
        tab.wait_for_text("only deletes", "dd")

    def test_the_worst_trouble_comes_first(self):
        self.open()
        titles = tab.run("""import("/ui/headline.js").then(({findTroubles}) => findTroubles({
            health: {status: "ok", slots: "the slots 0-99 have two owners"},
            m: {disk_free_bytes: 5, disk_size_bytes: 100},
            cluster: {cluster: "x", node: "a", state: "ready", groups_down: ["y", "z"],
                      etcd: {members: [{id: "1", name: "a", state: "down"}]}},
            nodes: [{name: "a", state: "ready"},
                    {name: "b", state: "fetching", differs_in: ["cache"]}],
        }).map(([, title]) => title))""")
        self.assertEqual(titles, ["Slots are disputed", "Groups y, z are down",
                                  "Ready, with little disk space on node a",
                                  "Ready, without node b", "Ready, without etcd member a",
                                  "Ready, but the nodes' settings differ"])

    def test_traffic_is_the_difference_of_samples(self):
        """The page gets metrics whose counts are known."""
        def metrics(fast, slow, failed):
            name = 'varve_http_request_duration_seconds_bucket{method="GET",route="%s",code="%d"'
            rows = (("/kv/:key", 200, fast, fast + slow), ("/raw/:key", 503, failed, failed),
                    ("/health", 503, 0, fast))
            return 'varve_build_info{version="1"} 1\nvarve_commands_total 0\n' + "".join(
                name % (route, code) + ',le="%s"} %d\n' % bucket for route, code, low, all_ in rows
                for bucket in (("0.001", low), ("0.101", all_), ("+Inf", all_))
            ) + "process_start_time_seconds 1\n"
        self.open("#keys")
        tab.run("""{
            const [real, texts] = [fetch, %s];
            fetch = async (url, options) => url.pathname != "/metrics" ? real(url, options)
                : new Response(texts.length > 1 ? texts.shift() : texts[0]);
        }""" % json.dumps([metrics(5000, 0, 50), metrics(5077, 20, 53)]))
        tab.click("Status")
        self.wait_for(".tile + .tile b", ["3", "630 µs", "96 ms"])


class Clusters(ConsoleCase):
    def sign_in_at(self, node):
        self.origins.append(node.address_url)
        tab.sign_in_at(node)

    def test_nodes_and_groups(self):
        site = open_site(self)
        start_groups([site.group("east", 3, **LONG_TIMEOUTS),
                      site.group("west", 1, **LONG_TIMEOUTS)])
        self.daemon, second, third, foreign = site.nodes
        self.sign_in_at(self.daemon)
        self.wait_for(".nodes td:nth-child(2)", ["ready"] * 3)
        self.daemon.until(lambda: sorted(tab.texts(".nodes td:last-child .badge")) ==
                          ["follower", "follower", "leader"])
        third.kill()
        self.wait_for(".nodes td:nth-child(2)", ["ready", "ready", "silent"])
        tab.wait_for_text("Ready, without node east2", "h1.warn")
        tab.wait_for_text("Start varved there")
        self.assertEqual(tab.texts(".groups"), [])

        shard(east=self.daemon, west=foreign)
        self.wait_for(".groups td:nth-child(2)", ["0–8191", "8192–16383"])
        own, other = b"x/{bar}", b"x/{foo}"  # in the slots 5061 and 12182
        self.daemon.until(lambda: foreign.request("PUT", "/kv/x/{foo}", b"far", RAW).status == 200)
        tab.go("#live")
        tab.click("Start")
        tab.wait_for_text("only the keys of this node's group, east")
        tab.wait_for_text("Following")
        self.put(own, b"near")
        self.wait_for(CHANGED_KEYS, [own.decode()])
        self.edit(own)
        self.save()
        tab.go("#keys?prefix=x/")
        self.wait_for(ROWS, ["{bar}", "{foo}"])
        tab.click("Reverse")
        self.wait_for(ROWS, ["{foo}", "{bar}"])
        tab.go("#keys?prefix=x/&reverse=true&after=" + percent(other))
        self.wait_for(ROWS, ["{bar}"])
        tab.go("#value?key=" + percent(other))
        tab.wait_for_text("far", "pre")
        tab.go("#keys?prefix=x/")
        tab.click("Delete all")
        tab.type("dialog input", "x/")
        tab.click("Delete 2 keys", "dialog button")
        tab.wait_for_text("No key begins")
        self.sign_in_at(foreign)
        second.kill()
        self.daemon.kill()
        tab.click("Status")
        tab.wait_for_text("Group east is down", "h1.bad")
        tab.wait_for_text("About 50 % of the keys")
        self.assertEqual(tab.texts(".groups td:first-child"), ["east down", "west this one"])

        # A key without a tag, in the slot 12182.
        self.assertEqual(foreign.request("PUT", "/kv/foo?ttl=7200", b"still here", RAW).status, 200)
        tab.go("#value?key=foo")
        tab.wait_for_text("still here", "pre")
        tab.wait_for_text("expires in")

    @pytest.mark.races_timer
    def test_without_a_quorum(self):
        self.daemon, other = open_site(self).group("n", 2, cluster_timeout="2s").start().nodes
        other.kill()
        self.sign_in_at(self.daemon)
        tab.wait_for_text("No quorum on node n0", "h1.bad")
        self.assertIn("refused", tab.texts("dd"))
        self.assertNotIn("accepted", tab.texts("dd"))


class Surroundings(ConsoleCase):
    def test_behind_nginx_with_a_path(self):
        program = require_program("nginx")
        port, folder = free_port(), self.daemon.dir
        write_private(folder + "/nginx.conf", """
            daemon off; master_process off; pid nginx.pid; events {}
            http {
                access_log off; gzip on; gzip_types *; gzip_min_length 1; %s
                server {
                    listen 127.0.0.1:%d;
                    location /db/one/ {
                        proxy_pass http://127.0.0.1:%d/;
                        proxy_http_version 1.1;
                        proxy_set_header Host $http_host;
                    }
                }
            }""" % (" ".join("%s_temp_path nginx-%s;" % (kind, kind) for kind in (
                "client_body", "proxy", "fastcgi", "uwsgi", "scgi")), port, self.daemon.port))
        nginx = subprocess.Popen([program, "-p", folder, "-c", "nginx.conf", "-e", "nginx.log"])
        self.addCleanup(nginx.wait)
        self.addCleanup(nginx.kill)
        self.daemon.until(lambda: os.path.exists(folder + "/nginx.pid"), "nginx does not start")
        key = self.key("../a//b")
        for path in ("/db/one/ui", "/db/one/ui/"):
            self.open("#live", port, path)
            tab.click("Start")
            tab.wait_for_text("Following")
            self.put(key, b"old")
            tab.click(key.decode(), "td a")
            tab.click("Edit")
            tab.type("textarea", path)
            self.save()
            self.assertEqual(self.get(key), path.encode())
            tab.click("Delete…")
            tab.click("Delete", "dialog button")
            tab.wait_for_text("No key begins")
        self.origins = [origin_of(port) + "/db/one"]

    @contextlib.contextmanager
    def another_site(self):
        class Page(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                self.send_response(200)
                self.send_header("Content-Type", "text/html")
                self.end_headers()
                self.wfile.write(b"<body>another site")

            def log_message(self, *_):
                pass
        with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Page) as server:
            threading.Thread(target=server.serve_forever, daemon=True).start()
            try:
                yield origin_of(server.server_port, "localhost")
            finally:
                server.shutdown()

    def test_another_site_can_link_but_not_frame_read_or_write(self):
        self.provokes_faults = True
        self.own_daemon().start()
        self.put(self.key(), b"window.attacked = 1")
        own = origin_of(self.daemon.port)
        value = "%s/kv/%s" % (own, self.prefix)
        with self.another_site() as site:
            self.origins = [own, site]
            tab.open(site)
            self.assertEqual(tab.run("""Promise.all([
                fetch("%s").then(() => "read", () => "refused"),
                fetch("%s/kv/batch", {method: "POST", mode: "no-cors", body: new Blob(['%s'])})
                    .then(() => "sent", () => "sent"),
                ...[["script", "%s?raw"], ["iframe", "%s/ui"]].map(([tag, src]) => new Promise(
                    (done) => document.body.append(Object.assign(document.createElement(tag),
                        {src, onload: () => done(tag), onerror: () => done("refused")})))),
            ])""" % (value, own, json.dumps({"ops": [self.op("delete", "")]}), value, own)),
                ["refused", "sent", "refused", "iframe"])
            self.assertIsNone(tab.run("window.attacked"))
            self.assertIsNotNone(self.get(self.key()))
            self.assertEqual(re.findall(r'requests_total.*"/ui",code="(\d+)"',
                                        self.request("GET", "/metrics").body.decode()), ["403"])
            tab.run("void setTimeout(() => location = '%s/ui#value?key=%s')" % (own, self.prefix))
            tab.wait_for_text("window.attacked = 1", "pre")

    def test_no_value_runs_as_a_page_or_a_script(self):
        values = {"a.html": b"<html><script>window.attacked = 1</script>",
                  "a.svg": b'<svg xmlns="http://www.w3.org/2000/svg" onload="attacked = 1"/>',
                  "a.js": b"window.attacked = 1", "a.json": b'"<img src=x onerror=attacked=1>"'}
        self.provokes_faults = True
        browser.call("Browser.setDownloadBehavior", behavior="deny")
        self.open(path="/health")  # a document of this origin without any policy
        for name, value in values.items():
            self.put(self.key(name), value)
        for form in ("/raw/%s", "/kv/%s?raw", "/kv/%s?encoding=utf8", "/kv/%s"):
            self.assertEqual(tab.run("""new Promise((done) => document.body.append(
                Object.assign(document.createElement("script"), {src: "%s",
                    onload: () => done("ran"), onerror: () => done("refused")})))"""
                                     % (form % (self.prefix + "a.js"))), "refused")
        for form in ("/raw/%s", "/kv/%s?raw", "/kv/%s?encoding=utf8"):
            for name in values:
                url = self.origins[0] + form % (self.prefix + name)
                if "errorText" not in tab.call("Page.navigate", url=url):  # else it is a download
                    tab.until("location.href == '%s' && document.readyState == 'complete'" % url)
                self.assertEqual(tab.run("[document.contentType, window.attacked ?? 0]"),
                                 ["application/json", 0])

    def test_the_policy_refuses_markup_and_other_servers(self):
        """This also shows that the other tests would notice."""
        self.provokes_faults = True
        self.open("#keys")
        self.assertEqual(tab.run("""(() => {
            try { document.body.innerHTML = "<b>"; } catch (error) { return error.name; }
        })()"""), "TypeError")
        self.assertEqual(tab.run("fetch('%s/health', {mode: 'no-cors'}).catch(() => 'refused')"
                                 % origin_of(self.daemon.port, "localhost")), "refused")
        self.daemon.until(lambda: tab.run("1") and "connect-src" in repr(tab.faults))
