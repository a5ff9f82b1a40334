"""The screens of the console, in a real Chromium. test_console_status.py has the status and
clusters, test_console_tokens.py has the tokens, and test_daily_work.py has those tests that need a
large store."""

import base64
import contextlib
import http.server
import json
import os
import pathlib
import re
import shutil
import subprocess
import threading
import time

import pytest

from console_case import (
    CHANGED_KEYS,
    CHANGED_REVISIONS,
    DAY_S,
    FILTER,
    PHONE,
    ROWS,
    SIZES,
    VALUES,
    ConsoleCase,
    origin_of,
)
from constants import KEY_BYTES_MAX, KIB, MIB
from harness import free_port, percent, require_built, require_program
from probes import metrics_text
from tokens import write_private

pytestmark = pytest.mark.integration

# Each sets window.attacked if it runs, which fails the test in ConsoleCase.tearDown.
ATTACKS = [
    '<img src=x onerror="window.attacked=1">',
    "<script>window.attacked=1</script>",
    '"><svg onload=window.attacked=1>',
    "javascript:window.attacked=1",
    "${attacked=1}",
]

browser = tab = None


def setUpModule():
    global browser, tab
    tab = ConsoleCase.open_tab()
    browser = tab.browser


@pytest.mark.gate
class Keys(ConsoleCase):
    def test_markup_in_keys_and_values_is_shown_as_text_on_each_screen(self):
        """If an attack ran, it would set window.attacked, which fails any test of the console."""
        self.open("#live?prefix=" + self.prefix)
        tab.click("Start")
        tab.wait_for_text("Following")
        keys = sorted(self.prefix + attack for attack in ATTACKS)

        for key in keys:
            self.put(key.encode(), json.dumps({key: key}).encode())

        self.wait_for_texts(CHANGED_KEYS, keys[::-1])  # the newest change comes first
        tab.go("#keys?by=none&prefix=" + self.prefix)
        self.wait_for_texts(ROWS, keys)
        for key in keys:
            self.show(key.encode())
            self.assertEqual((tab.text("h1"), json.loads(tab.text("pre"))), (key, {key: key}))
        self.assertEqual(tab.texts("main img, main script, main iframe"), [])

    def test_markup_and_special_names_in_a_link_lead_to_ordinary_screens(self):
        """An unknown screen's name leads to the status, whose headline is "Ready"."""
        links = [("__proto__", "Ready"), ("value?key=%&__proto__=1", "no such key")]
        for attack in (percent(text.encode()) for text in ATTACKS):
            links += [
                ("keys?prefix=%s&by=%s" % (attack, attack), "No key begins"),
                ("keys?prefix=~&after=" + attack, "No more keys"),
                (attack, "Ready"),
            ]
        self.open("#new")

        for fragment, expected_text in links:
            tab.go("#" + fragment)

            tab.wait_for_text(expected_text)
            self.assertEqual(tab.texts("main img, main script, main iframe"), [])

    def test_a_key_of_any_bytes_can_be_created_found_and_deleted_by_its_escaped_name(self):
        self.own_daemon().start()
        self.open()

        for key, escaped in (
            (b"..", ".."),
            (b"%", "%"),
            (b"range", "range"),
            (b"\0", r"\x00"),
            (b"a+b &#?=%41", "a+b &#?=%41"),
            (b"\\x41\n", r"\\x41\x0a"),
            ("é\u202egnp.exe".encode(), r"é\u{202e}gnp.exe"),
            (b"\xed\xa0\x80\xc3", r"\xed\xa0\x80\xc3"),
            (b"\xff" * KEY_BYTES_MAX, r"\xff" * KEY_BYTES_MAX),
        ):
            with self.subTest(key=key[:20]):
                tab.go("#new")
                tab.type("input.key", escaped)
                tab.type("textarea", "größer")
                self.save()
                self.assertEqual(
                    self.request("GET", "/kv?raw&key=" + percent(key)).body, "größer".encode()
                )

                tab.go("#keys")
                tab.click(escaped[:100], "td a")
                tab.click("Delete…")
                self.assertEqual(tab.text("h1"), escaped)

                tab.click("Delete", "dialog button")
                tab.wait_for_text("No keys yet")

    def submit_new_name(self, verb, key):
        tab.click(verb + "…")
        tab.type("dialog input", key.decode())
        tab.click(verb, "dialog button")

    def test_duplicate_and_rename_keep_all_bytes_and_the_expiry(self):
        original, copy, renamed = map(self.key, "abc")
        value = bytes(range(256)) * 1000  # more than the page shows
        self.put(original, value, "?ttl=%d" % DAY_S)
        self.open()
        self.show(original)

        for verb, key in ("Duplicate", copy), ("Rename", renamed):
            self.submit_new_name(verb, key)
            tab.wait_for_text(key.decode(), "h1")

        self.assertEqual([self.get(key) for key in (original, copy, renamed)], [value, None, value])
        for member in "expires_at", "expires_at_ms":
            self.assertEqual(self.item(renamed).get(member), self.item(original).get(member))

    def test_rename_loses_neither_an_existing_key_nor_a_concurrent_write(self):
        source, taken, free = map(self.key, "abc")
        self.put(source, b"old")
        self.put(taken, b"taken")
        self.open()
        self.show(source)

        self.submit_new_name("Rename", taken)
        tab.wait_for_text("A key with this name already exists")
        tab.click("Cancel", "dialog button")

        # Write the source just before the page sends its batch.
        tab.run(
            """const send = fetch;
            window.fetch = async (url, options) => {
              if (options.method) await send("/raw/%s", {...options, method: "PUT", body: "new"});
              return send(url, options);
            }; 0"""
            % source.decode()
        )
        self.submit_new_name("Rename", free)
        tab.wait_for_text("The key has changed")

        self.assertEqual([self.get(key) for key in (source, taken, free)], [b"new", b"taken", None])

    def test_the_list_has_pages_of_100_rows_and_the_browser_goes_back_through_them(self):
        names = ["%03d" % number for number in range(250)]
        self.batch([self.put_op(name, b"") for name in names + ["a/1", "a/2", "b:1", "b:2"]])

        self.open("#keys?prefix=" + self.prefix)
        self.wait_for_texts(ROWS, names[:100])
        tab.click("Next page")
        self.wait_for_texts(ROWS, names[100:200])
        tab.click("Next page")
        self.wait_for_texts(ROWS, names[200:] + ["a/", "b:1", "b:2"])  # only "/" makes a folder

        tab.run("history.back()")
        self.wait_for_texts(ROWS, names[100:200])
        self.assert_never_requested("count_only")  # a count reads all keys, so it takes a click

    def test_a_typed_prefix_narrows_the_list_whose_keys_are_counted_only_on_a_click(self):
        names = ["%03d" % number for number in range(250)]
        self.batch([self.put_op(name, b"") for name in names])
        self.open("#keys?prefix=%s&after=%s" % (self.prefix, self.prefix + names[99]))
        self.wait_for_texts(ROWS, names[100:200])

        tab.type("input.key", self.prefix + "24")

        self.wait_for_texts(ROWS, names[240:])
        self.assert_never_requested("count_only")
        tab.click("Count")
        tab.wait_for_text("%d keys" % len(names[240:]))

    def test_another_delimiter_makes_other_folders(self):
        self.batch([self.put_op(name, b"") for name in ("b:1", "b:2")])

        self.open("#keys?by=:&prefix=" + self.prefix + "b")

        self.wait_for_texts(ROWS, [self.prefix + "b:"])
        tab.click("b:", "td a")
        self.wait_for_texts(ROWS, ["1", "2"])

    def test_the_list_and_the_value_show_how_long_ago_a_key_was_changed(self):
        three_days_ago_ms = int(time.time() - 3 * DAY_S) * 1000
        self.batch(
            [
                self.put_op("folder/1", b""),  # a folder has no time
                {**self.put_op("k", b""), "modified_at_ms": three_days_ago_ms},
            ]
        )

        self.open("#keys?prefix=" + self.prefix)

        self.wait_for_texts("tbody time", ["3 d ago"])
        self.show(self.key("k"))
        self.assertIn("changed 3 d ago", tab.text("main p"))

    def test_the_sizes_of_folders_and_of_the_whole_list_are_counted_only_on_a_click(self):
        # 103,000 bytes and the names of the keys are 101 KiB.
        self.batch(
            [
                self.put_op("a/1", bytes(3000)),
                self.put_op("a/b/2", bytes(100000)),
                self.put_op("k", b""),
            ]
        )
        self.open("#keys?prefix=" + self.prefix)
        self.wait_for_texts(ROWS, ["a/", "k"])
        self.assert_never_requested("count_only")

        tab.click("Folder sizes")
        self.wait_for_texts(SIZES, ["101 KiB" + "2 keys", "0 B"])

        tab.click("Count")
        tab.wait_for_text("3 keys · 101 KiB")

    def test_the_list_previews_short_values_and_reads_neither_long_ones_nor_single_keys(self):
        """A preview is for values of up to 1 KiB, and shows 120 bytes of them."""
        large = bytes(500_000)
        rows = (
            ("a-x", b'{\n  "a": 1}', '{ "a": 1}'),  # the name, the value and its preview
            ("b", large, ""),
            ("c-x", ATTACKS[0].encode(), ATTACKS[0]),
            ("d", b"\xff\0", r"\xff\x00"),
            ("e/1", large, ""),
            ("f-x", b"y" * 1000, "y" * 120 + "…"),
        )
        self.batch([self.put_op(name, value) for name, value, _ in rows])

        self.open("#keys?prefix=" + self.prefix)
        self.wait_for_texts(VALUES, [preview for _, _, preview in rows])
        tab.type(FILTER, "-x")
        self.wait_for_texts(VALUES, [preview for name, _, preview in rows if "-x" in name])

        # A read of a single key would keep that key in a cache. Each request is repeated here, to
        # see that its response had no large value.
        for _, url in tab.requests:
            if target := re.search("/(kv|raw).*", url):
                self.assertRegex(target[0], r"^/kv/range\?")
                self.assertLess(len(self.request("GET", target[0]).body), 10_000)

    def test_a_folder_is_deleted_only_after_its_exact_prefix_is_typed(self):
        self.batch([self.put_op(name, b"") for name in ("a", "a/1", "a/b/2", "a0")])
        self.open("#keys?prefix=" + self.prefix + "a/")
        tab.click("Delete all")

        tab.type("dialog input", self.prefix + "a")  # without the slash
        tab.click("Delete 2 keys", "dialog button")
        tab.press("Enter")
        self.assertEqual(self.sent_writes(), [])

        tab.type("dialog input", self.prefix + "a/")
        tab.press("Enter")
        tab.wait_for_text("No key begins")
        self.assertEqual(
            [item["key"] for item in self.scan("prefix=" + self.prefix)["items"]],
            [self.prefix + "a", self.prefix + "a0"],
        )

    def test_the_list_of_the_whole_store_offers_no_deletion(self):
        self.put(self.key(), b"")

        self.open("#keys")

        tab.wait_for_text("Count")
        self.assertNotIn("Delete", tab.text("main"))

    def choose_by_keyboard(self, text):
        """Presses Tab until the element with this text has the focus, and then Enter."""
        for _ in range(30):  # more than any screen has controls
            tab.press("Tab")
            if tab.run("document.activeElement.textContent") == text:
                return tab.press("Enter")
        raise AssertionError("Tab never reaches " + text)

    def test_a_key_can_be_found_edited_and_deleted_with_the_keyboard_alone(self):
        self.own_daemon().start()
        self.put(b"shop/price", b"1")
        self.open()

        for text in ("Keys", "shop/", "price", "Edit"):
            tab.wait_for_text(text, "a, button")
            self.choose_by_keyboard(text)
        tab.until("document.activeElement.tagName == 'TEXTAREA'")
        tab.call("Input.insertText", text="1")
        self.choose_by_keyboard("Save")
        tab.wait_for_text("Edit", "button")
        self.assertEqual(self.get(b"shop/price"), b"11")

        # Escape closes the dialog, and gives the focus back to its button.
        self.choose_by_keyboard("Delete…")
        tab.press("Escape")
        tab.until("!document.querySelector('dialog').open")
        tab.until("document.activeElement.textContent == 'Delete…'")

        tab.press("Enter")
        tab.wait_for_text("permanently")
        self.choose_by_keyboard("Delete")
        tab.wait_for_text("No key begins")

    def test_no_screen_scrolls_sideways_on_a_phone_even_with_a_long_key_and_value(self):
        key = self.key("x" * 300)
        self.put(key, b"y" * 5000, "?ttl=%d" % DAY_S)
        tab.set_viewport(width=PHONE, scheme="dark")
        self.addCleanup(tab.set_viewport)
        self.open()

        for fragment, text_when_loaded in (
            ("status", "Layers"),
            ("keys?prefix=" + self.prefix, "xxx"),
            ("value?key=" + key.decode(), "yyy"),
            ("new", "Expires"),
            ("live", "Start"),
        ):
            tab.go("#" + fragment)
            tab.wait_for_text(text_when_loaded)

            self.assert_no_sideways_scrolling(PHONE, fragment)


@pytest.mark.gate
class Values(ConsoleCase):
    def test_saving_without_an_edit_keeps_the_bytes_and_the_expiry(self):
        expires = "?ttl_ms=86400123"  # no whole number of seconds, which would hide any rounding
        self.open()

        for name, value, query in (
            ("json", b'{ "id": 90071992547409931, "id": 1.10,\n\t"a": [ ] }\n', ""),
            ("empty", b"", expires),
            ("nul", b"\n\n a\0b ", ""),
            ("unicode", "\ufeff\ufeffé😀\u202e".encode(), expires),
        ):
            with self.subTest(name):
                self.put(self.key(name), value, query)
                before = self.item(self.key(name))

                self.edit(self.key(name))
                self.save()

                after = self.item(self.key(name))
                self.assertGreater(after.pop("revision"), before.pop("revision"))
                self.assertGreaterEqual(after.pop("modified_at_ms"), before.pop("modified_at_ms"))
                self.assertEqual(after, before)

    def test_an_edit_keeps_the_byte_order_mark_and_can_remove_the_expiry(self):
        self.put(self.key(), "\ufeff\ufeffé😀\u202e".encode(), "?ttl=%d" % DAY_S)
        self.open()
        self.edit(self.key())

        tab.type("textarea", "new")  # replaces all but the first mark, which the editor hides
        tab.run("document.querySelector('select').value = 0")  # "Never"
        self.save()

        self.assertEqual(self.get(self.key()), "\ufeffnew".encode())
        self.assertNotIn("expires_at", self.item(self.key()))

    def test_json_is_shown_indented_with_its_exact_tokens_or_as_hex(self):
        """Parsing it would round the numbers and drop the repeated member. The invisible character
        U+202E is shown as an escape."""
        self.put(self.key(), '{"id":90071992547409931,"id":[1.10,{}],"s":"\\",\u202e"}'.encode())
        self.open()

        self.show(self.key())
        self.assertEqual(
            tab.text("pre"),
            '{\n  "id": 90071992547409931,\n  "id": [\n    1.10,\n'
            '    {}\n  ],\n  "s": "\\",\\u{202e}"\n}',
        )

        tab.click("Hex")
        tab.wait_for_text(
            '0000  7b 22 69 64 22 3a 39 30 30 37 31 39 39 32 35 34  {"id":9007199254\n0010'
        )

    def test_long_text_that_only_begins_like_json_is_shown_as_text(self):
        self.open()
        for name, piece in (
            ("log", "[2027-01-09 12:00:00] INFO served in time\n"),
            ("ini", "[section]\nname = a b\n"),
            ("json lines", '{"a": 1}\n'),
            ("template", "{{ name }} "),
            ("matrix", "[1 2 3 "),
            ("one word", "[" + "x" * 64 * KIB),
        ):
            with self.subTest(name):
                value = piece * (128 * KIB // len(piece))
                self.put(self.key(name), value.encode())

                self.show(self.key(name))

                self.assertEqual(tab.texts(".tabs button"), ["Text", "Hex"])
                self.assertTrue(tab.text("pre") == value[: 64 * KIB])

    def test_json_is_recognized_wherever_it_is_cut_off(self):
        text = (
            r' {"a" : [-1.5e+3, true, false, null, {}, [ ], {"b\"]": "\u00e9\\"}], "c": {"d": 0}}'
        )
        self.open()

        unrecognized = tab.run(
            """import("/ui/format.js").then(({isJson}) => [...%(text)s]
            .map((_, at) => %(text)s.slice(0, at + 2)).filter((part) => !isJson(part, true)))"""
            % {"text": json.dumps(text)}
        )

        self.assertEqual(unrecognized, [])

    def test_of_a_long_text_the_first_64_kib_are_shown_without_half_a_character(self):
        self.put(self.key(), b"a" + "é".encode() * MIB)  # each é has two bytes
        self.open()

        self.show(self.key())

        self.assertEqual(tab.text("main p b"), "2 MiB")
        self.assertEqual(tab.text("pre"), "a" + "é" * ((64 * KIB - 1) // 2))

    def test_a_value_that_a_textarea_would_alter_can_only_be_replaced_by_a_file(self):
        upload = pathlib.Path(browser.dir, "upload")
        upload.write_bytes(bytes(range(251)) * 4000)
        values = {"mixed-line-ends": b"a\r\n\n", "binary": b"\xff", "long": b"a" * (MIB + 1)}
        self.open()

        for name, value in values.items():
            with self.subTest(name):
                self.put(self.key(name), value, "?ttl=%d" % DAY_S)
                expiry = self.item(self.key(name))["expires_at"]

                self.edit(self.key(name))
                tab.wait_for_text("", "textarea:disabled")
                tab.choose_file(str(upload))
                self.save()

                self.assertEqual(self.get(self.key(name)), upload.read_bytes())
                self.assertEqual(self.item(self.key(name))["expires_at"], expiry)
        self.assertEqual(len(self.sent_writes()), len(values))

    def test_a_download_has_the_whole_value_and_the_last_part_of_its_key_as_its_name(self):
        value = bytes(range(251)) * 4000
        self.put(self.key("big"), value)
        browser.call("Browser.setDownloadBehavior", behavior="allow", downloadPath=browser.dir)
        self.open()
        self.show(self.key("big"))

        tab.click("Download")

        file = pathlib.Path(browser.dir, "big")
        self.daemon.until(lambda: file.exists() and file.stat().st_size == len(value))
        self.assertEqual(file.read_bytes(), value)

    def test_an_edit_that_breaks_json_is_saved_only_by_save_anyway(self):
        self.put(self.key(), b'{"on": true}')
        self.open()
        self.edit(self.key())

        for broken in ('{"on": true,}', '{"on": tru}'):  # each new text gets its own warning
            tab.type("textarea", broken)
            tab.run("document.querySelector('[role=alert].warn')?.remove()")
            tab.click("Save")
            tab.wait_for_text("not valid JSON")
        self.assertEqual(self.sent_writes(), [])

        self.save("Save anyway")
        self.assertEqual(self.get(self.key()), b'{"on": tru}')

    def test_a_typed_time_to_live_must_be_a_positive_duration_with_units(self):
        self.open("#new?prefix=" + self.prefix)
        tab.until(
            "((e) => (e.value = 'other', e.onchange(), true))(document.querySelector('select'))"
        )  # shows the field

        for invalid in (" ", "90", "0s", "1h x"):
            tab.type(".ttl", invalid)
            tab.click("Save")
            tab.wait_for_text("with a unit", "#problem")
        self.assertEqual(self.sent_writes(), [])

        tab.type(".ttl", "2w 36h")
        self.save()
        expected = time.time() + 14 * DAY_S + 36 * 3600
        self.assertAlmostEqual(self.item(self.key())["expires_at"], expected, delta=600)

    def draw_image(self, kind, width):
        """An empty image in this format, which the browser encodes."""
        url = tab.run(
            "((canvas) => (canvas.getContext('2d'), canvas.toDataURL('image/%s')))("
            "Object.assign(document.createElement('canvas'), {width: %d}))" % (kind, width)
        )
        return base64.b64decode(url.partition(",")[2])

    def test_png_jpeg_webp_and_gif_values_are_shown_as_images(self):
        self.open()
        width = 7
        images = {kind: self.draw_image(kind, width) for kind in ("png", "jpeg", "webp")}
        images["gif"] = b"GIF89a%c\0\1\0\x80\0\0\0\0\0\0\0\0,\0\0\0\0\1\0\1\0\0\2\2D\1\0;" % width
        # With two comments of 64 KiB, the picture begins after the part that is shown as text.
        jpeg_start, comment = b"\xff\xd8", b"\xff\xfe\xff\xff" + bytes(65533)
        images["large"] = jpeg_start + comment * 2 + images["jpeg"].removeprefix(jpeg_start)

        for name, image in images.items():
            self.put(self.key(name), image)
            self.show(self.key(name))

            tab.until("document.querySelector('pre img')?.naturalWidth == %d" % width)

    def test_svg_and_a_script_that_poses_as_a_gif_are_shown_as_text_or_hex(self):
        self.open()
        for name, value, shown in (
            ("a.svg", b'<svg xmlns="http://www.w3.org/2000/svg" onload="attacked=1"/>', "<svg"),
            ("a.gif", b"GIF89a<script>window.attacked = 1</script>", b"GIF".hex(" ")),
        ):
            self.put(self.key(name), value)

            self.show(self.key(name))

            tab.wait_for_text(shown, "pre")
            self.assertEqual(tab.texts("main img"), [])

    def test_a_save_after_another_writer_shows_their_value_and_offers_to_overwrite_it(self):
        key = self.key("k")
        self.put(key, b"first")
        self.open()
        self.edit(key)
        tab.type("textarea", "mine")
        self.put(key, b"theirs", "?ttl=%d" % DAY_S)

        tab.click("Save")

        tab.wait_for_text("theirs", "pre")
        self.assertEqual(self.get(key), b"theirs")
        self.assertEqual(tab.run("document.querySelector('textarea').value"), "mine")
        self.assertEqual(len(self.sent_writes()), 1)  # the page has not retried by itself

        self.save("Overwrite")

        self.assertEqual(self.get(key), b"mine")
        self.assertIn("expires_at", self.item(key))  # the other writer's expiry is kept

    def test_a_value_that_the_page_has_not_shown_is_neither_deleted_nor_replaced_as_new(self):
        key = self.key("k")
        self.put(key, b"shown")
        self.open()
        self.show(key)
        self.put(key, b"later")

        self.delete_shown_key()
        tab.wait_for_text("Not deleted")
        tab.go("#new?prefix=" + key.decode())
        tab.click("Save")
        tab.wait_for_text("Not saved")

        self.assertEqual(self.get(key), b"later")

    def test_a_draft_survives_a_cancelled_change_of_screen_and_a_crash_of_the_server(self):
        self.own_daemon().start()
        self.put(b"k", b"stored")
        self.open()
        self.edit(b"k")
        tab.type("textarea", "draft")

        self.refuse_to_discard_after(lambda: tab.click("Keys"))
        tab.until("location.hash.startsWith('#value')")
        self.daemon.kill()
        tab.click("Save")
        tab.wait_for_text("may or may not have happened")
        self.daemon.start()

        self.assertEqual(self.get(b"k"), b"stored")
        self.save()
        self.assertEqual(self.get(b"k"), b"draft")


class Live(ConsoleCase):
    def subscribers(self):
        return self.request("GET", "/stats").json()["changes"]["followers"]

    def start_following(self):
        """Starts a daemon, and follows the test's prefix. That must take a click."""
        self.own_daemon()
        self.daemon.args += ["--backup-dir", self.daemon.dir + "/backups"]
        os.mkdir(self.daemon.args[-1])
        self.daemon.start()
        self.open("#live?prefix=" + self.prefix)
        tab.wait_for_text("Not following")
        self.assert_never_requested("/changes")
        tab.click("Start")
        tab.wait_for_text("Following")

    def wait_for_changes(self, *names):
        """The screen lists exactly these keys of the test, with the newest change first."""
        self.wait_for_texts(CHANGED_KEYS, [self.prefix + name for name in names])

    def restart_from_backup(self, name):
        self.daemon.stop()
        shutil.rmtree(self.daemon.data_dir)
        subprocess.run(
            [
                require_built("VARVE_TOOL"),
                "restore",
                self.daemon.dir + "/backups/" + name,
                self.daemon.data_dir,
            ],
            check=True,
            capture_output=True,
        )
        self.daemon.start()

    def test_following_resumes_after_a_pause_a_crash_and_a_restore(self):
        self.start_following()
        self.put(b"outside-the-prefix", b"")
        self.put(self.key("1"), b"")
        self.wait_for_changes("1")
        self.assertEqual(self.request("POST", "/admin/backup", {"name": "b"}).status, 200)

        # A pause closes the stream, and still misses no change.
        tab.click("Pause")
        self.daemon.until(lambda: self.subscribers() == 0)
        self.delete(self.key("2"))
        tab.click("Resume")
        self.wait_for_changes("2", "1")

        # Nor does a crash of the server.
        self.daemon.kill()
        tab.wait_for_text("Reconnecting")
        self.daemon.start()
        self.put(self.key("3"), b"")
        self.wait_for_changes("3", "2", "1")
        self.assertNotIn("lost", tab.text("main"))

        # A restore breaks the history. The page says so, and continues from there.
        self.restart_from_backup("b")
        tab.wait_for_text("History was lost")
        tab.wait_for_text("Following")
        revision = self.put(self.key("4"), b"")
        self.wait_for_changes("4", "3", "2", "1")
        # The revisions of a restored store are very large, and must still be shown exactly.
        self.assertEqual(tab.texts(CHANGED_REVISIONS)[0], str(revision))

    def test_only_the_last_500_changes_are_listed_but_all_are_counted(self):
        names = [str(number) for number in range(2000)]
        self.start_following()

        self.batch([self.put_op(name, b"") for name in names])

        self.wait_for_changes(*reversed(names[-500:]))
        tab.wait_for_text("2,000 changes")

    def test_no_stream_is_held_while_the_tab_is_hidden_or_shows_another_screen(self):
        """A browser has only six connections for a host."""
        self.start_following()

        other_tab = browser.call("Target.createTarget", url="about:blank")["targetId"]
        try:
            tab.until("document.hidden")
            self.daemon.until(lambda: self.subscribers() == 0)
            self.put(self.key("1"), b"")
        finally:
            browser.call("Target.closeTarget", targetId=other_tab)
            tab.call("Page.bringToFront")
        self.wait_for_changes("1")  # it has caught up

        tab.click("Keys")
        self.daemon.until(lambda: self.subscribers() == 0)


class Surroundings(ConsoleCase):
    def start_nginx_with_varved_under_db_one(self):
        """nginx also compresses the responses. Returns its port."""
        program = require_program("nginx")
        port, folder = free_port(), self.daemon.dir
        write_private(
            folder + "/nginx.conf",
            """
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
            }"""
            % (
                " ".join(
                    "%s_temp_path nginx-%s;" % (kind, kind)
                    for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
                ),
                port,
                self.daemon.port,
            ),
        )
        nginx = subprocess.Popen([program, "-p", folder, "-c", "nginx.conf", "-e", "nginx.log"])
        self.addCleanup(nginx.wait)
        self.addCleanup(nginx.kill)
        self.daemon.until(lambda: os.path.exists(folder + "/nginx.pid"), "nginx does not start")
        return port

    def test_following_editing_and_deleting_work_behind_nginx_under_a_path(self):
        port = self.start_nginx_with_varved_under_db_one()
        key = self.key("../a//b")  # nginx would normalize this if it were in the path of a URL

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

            self.delete_shown_key()
            tab.wait_for_text("No key begins")
        self.origins = [origin_of(port) + "/db/one"]  # tearDown fails for a request outside of it

    @contextlib.contextmanager
    def another_site(self):
        """Serves an empty page, and yields its origin."""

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

    def embed(self, tag, url):
        """Adds such an element to the page. Returns "loaded" or "refused"."""
        return tab.run(
            """new Promise((done) => document.body.append(
            Object.assign(document.createElement("%s"), {src: "%s",
                onload: () => done("loaded"), onerror: () => done("refused")})))"""
            % (tag, url)
        )

    def test_another_site_can_link_to_the_console_but_cannot_read_write_or_embed(self):
        self.provokes_faults = True
        self.own_daemon().start()
        self.put(self.key(), b"window.attacked = 1")
        own = origin_of(self.daemon.port)
        value_url = "%s/kv/%s" % (own, self.prefix)
        site = self.enterContext(self.another_site())
        self.origins = [own, site]
        tab.open(site)

        # It can neither read the value, nor run it as a script.
        self.assertEqual(
            tab.run("fetch('%s').then(() => 'read', () => 'refused')" % value_url), "refused"
        )
        self.assertEqual(self.embed("script", value_url + "?raw"), "refused")
        self.assertIsNone(tab.run("window.attacked"))

        # The browser sends this batch without a preflight, so the server itself must refuse it.
        tab.run(
            "fetch('%s/kv/batch', {method: 'POST', mode: 'no-cors', body: new Blob(['%s'])})"
            ".then(() => 'sent', () => 'sent')"
            % (own, json.dumps({"ops": [self.op("delete", "")]}))
        )
        self.assertIsNotNone(self.get(self.key()))

        # A frame loads even an error page, so only the server's counters show its refusal.
        self.assertEqual(self.embed("iframe", own + "/ui"), "loaded")
        statuses = re.findall(r'requests_total.*"/ui",code="(\d+)"', metrics_text(self.daemon))
        self.assertEqual(statuses, ["403"])

        # A link opens the console, which shows the value as text.
        tab.run("void setTimeout(() => location = '%s/ui#value?key=%s')" % (own, self.prefix))
        tab.wait_for_text("window.attacked = 1", "pre")

    def open_a_document_without_a_policy(self):
        """It has the server's origin, and the type application/json."""
        self.provokes_faults = True
        self.open(path="/health")

    def test_a_stored_value_never_runs_as_a_script_even_on_the_servers_own_origin(self):
        self.put(self.key("a.js"), b"window.attacked = 1")
        self.open_a_document_without_a_policy()

        for form in ("/raw/%s", "/kv/%s?raw", "/kv/%s?encoding=utf8", "/kv/%s"):
            self.assertEqual(self.embed("script", form % (self.prefix + "a.js")), "refused", form)

    def test_a_stored_value_never_opens_as_a_page(self):
        """The browser either shows it as JSON, or takes it for a download and stays at the JSON
        document that it had."""
        values = {
            "a.html": b"<html><script>window.attacked = 1</script>",
            "a.svg": b'<svg xmlns="http://www.w3.org/2000/svg" onload="attacked = 1"/>',
            "a.js": b"window.attacked = 1",
            "a.json": b'"<img src=x onerror=attacked=1>"',
        }
        for name, value in values.items():
            self.put(self.key(name), value)
        browser.call("Browser.setDownloadBehavior", behavior="deny")
        self.open_a_document_without_a_policy()

        for form in ("/raw/%s", "/kv/%s?raw", "/kv/%s?encoding=utf8"):
            for name in values:
                url = origin_of(self.daemon.port) + form % (self.prefix + name)
                is_download = "errorText" in tab.call("Page.navigate", url=url)
                if not is_download:
                    tab.until("location.href == '%s' && document.readyState == 'complete'" % url)

                self.assertEqual(tab.run("document.contentType"), "application/json", url)
                self.assertIsNone(tab.run("window.attacked"), url)

    def test_the_pages_policy_forbids_markup_from_strings_and_requests_to_other_servers(self):
        """The violation is also recorded in `tab.faults`, on which all other tests rely."""
        self.provokes_faults = True
        self.open("#keys")
        other_origin = origin_of(self.daemon.port, "localhost")  # the page is on 127.0.0.1

        markup = tab.run("""(() => {
            try { document.body.innerHTML = "<b>"; } catch (error) { return error.name; }
        })()""")
        request = tab.run(
            "fetch('%s/health', {mode: 'no-cors'}).catch(() => 'refused')" % other_origin
        )

        self.assertEqual((markup, request), ("TypeError", "refused"))
        self.daemon.until(lambda: tab.run("1") and "connect-src" in repr(tab.faults))
