"""No control of the console is cut off on a phone."""

import pytest

from console_case import DAY_S, PHONE, ConsoleCase
from tokens import bearer_token, digest, use_token_file

pytestmark = [pytest.mark.integration, pytest.mark.gate]

WIDTHS = (PHONE, 390)
# The visible controls that stick out of the window, their table cell, or a box that clips them.
CUT_OFF_CONTROLS = """[...document.querySelectorAll("button, .button, nav a, input, select")]
    .filter((control) => {
        if (!control.checkVisibility()) return false;
        const own = control.getBoundingClientRect();
        for (let box = control.parentElement; box; box = box.parentElement) {
            if (!box.matches("html, td") && getComputedStyle(box).overflowX == "visible") continue;
            const {left, right} = box.getBoundingClientRect();
            if (own.left < left - 0.5 || own.right > right + 0.5) return true;
        }
        return control.matches("button, .button") && control.scrollWidth > control.offsetWidth;
    }).map((control) => control.textContent || control.ariaLabel)"""

tab = None


def setUpModule() -> None:
    global tab
    tab = ConsoleCase.open_tab()


class PhoneLayout(ConsoleCase):
    def assert_nothing_is_cut_off(self) -> None:
        for width in WIDTHS:
            tab.set_viewport(width)
            self.assertEqual(tab.run(CUT_OFF_CONTROLS), [], "at %d px" % width)
            self.assert_no_sideways_scrolling(width)

    def test_no_control_is_cut_off(self) -> None:
        """The token's name, which is in the header, is as long as a name can be."""
        use_token_file(self.own_daemon(), "%s read,write,admin %s\n" % ("w" * 63, digest("secret")))
        self.daemon.start()
        admin = bearer_token("secret")
        for key in "shop/a", "shop/folder/b":
            self.request("PUT", "/raw/%s?ttl=%d" % (key, DAY_S), b'{"a":1}', admin)
        self.request("POST", "/admin/tokens", {"name": "app", "scopes": ["read"]}, admin)
        self.addCleanup(tab.set_viewport)
        self.open()
        tab.type("dialog input", "secret")
        self.assert_nothing_is_cut_off()
        tab.press("Enter")
        tab.wait_for_text("Sign out")

        for fragment, label, text_when_loaded in (
            ("#status", None, "Layers"),
            ("#keys?prefix=shop/", "Count", "2 keys"),
            ("#keys?prefix=shop/&after=shop/a", "Delete all…", "Type this prefix"),
            ("#keys?has=a", None, "1 match"),
            ("#value?key=shop/a", "Edit", "Save on one line"),
            ("#value?key=shop/folder/b", "Rename…", "Rename this key"),
            ("#new", None, "Expires"),
            ("#live", None, "Start"),
            ("#tokens", "New token", "Create"),
        ):
            with self.subTest(fragment):
                tab.go(fragment)
                if label:
                    tab.click(label)
                tab.wait_for_text(text_when_loaded)

                self.assert_nothing_is_cut_off()
