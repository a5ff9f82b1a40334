"""Drives a headless Chromium by the DevTools protocol, over a pipe. The environment variable
CHROMIUM names its program, by default `chromium`; tests are skipped if there is none."""

import base64
import json
import os
import select
import shutil
import signal
import subprocess
import tempfile
import time

from harness import require_program

TIMEOUT_S = 90
# A name for 127.0.0.1 that the browser does not trust as it trusts localhost.
INSECURE_HOST = "store.example"
FLAGS = [
    "--headless",
    "--remote-debugging-pipe",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--disable-extensions",
    "--disable-dev-shm-usage",
    "--no-proxy-server",
    "--disable-breakpad",
    "--password-store=basic",
    "--hide-scrollbars",
    "--disable-features=BackForwardCache,SpareRendererForSitePerProcess,RenderDocument",
    "--disable-ipc-flooding-protection",  # tests follow over 200 links in ten seconds
    "--host-resolver-rules=MAP %s 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, "
    "EXCLUDE localhost" % INSECURE_HOST,
]
# The code of each key, and the text that it types.
KEYS = {"Tab": (9, ""), "Enter": (13, "\r"), "Escape": (27, ""), "/": (191, "/")}
MODIFIERS = {"": 0, "Control": 2, "Meta": 4}  # the bits of Input.dispatchKeyEvent


class BrowserError(AssertionError):
    pass


class Browser:
    """A Chromium process with a new profile."""

    def __init__(self):
        program = require_program(os.environ.get("CHROMIUM", "chromium"))
        self.dir = tempfile.mkdtemp(prefix="varve-chromium-")
        flags = FLAGS + ["--user-data-dir=" + self.dir + "/profile"]
        if os.geteuid() == 0:  # its sandbox refuses to run as root
            flags.append("--no-sandbox")
        with open(self.dir + "/log", "wb") as log:
            # It reads commands from descriptor 3, and responds on 4. Its TMPDIR is relative,
            # because it puts a Unix socket there, whose path must be short.
            self.process = subprocess.Popen(
                ["sh", "-c", 'exec "$@" 3<&0 4>&1 </dev/null >&2', "sh", program, *flags],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                start_new_session=True,
                env={
                    "PATH": os.environ["PATH"],
                    "HOME": self.dir,
                    "TMPDIR": ".",
                    "LANG": "C.UTF-8",
                },
                cwd=self.dir,
            )
        self.pending, self.calls, self.tabs = b"", 0, {}

    def close(self):
        try:
            self.call("Browser.close")
            self.process.wait(TIMEOUT_S)
        except (BrowserError, OSError, subprocess.TimeoutExpired):
            if self.process.poll() is None:
                os.killpg(self.process.pid, signal.SIGKILL)
        self.process.communicate()
        shutil.rmtree(self.dir, ignore_errors=True)

    def receive(self):
        while b"\0" not in self.pending:
            ready = select.select([self.process.stdout], [], [], TIMEOUT_S)[0]
            piece = ready and os.read(self.process.stdout.fileno(), 1 << 16)
            if not piece:
                with open(self.dir + "/log", errors="replace") as log:
                    raise BrowserError("Chromium does not respond\n" + log.read()[-2000:])
            self.pending += piece
        message, _, self.pending = self.pending.partition(b"\0")
        return json.loads(message)

    def send(self, method, session=None, **params):
        self.calls += 1
        command = {"id": self.calls, "method": method, "params": params}
        if session:
            command["sessionId"] = session
        self.process.stdin.write(json.dumps(command).encode() + b"\0")
        self.process.stdin.flush()
        return self.calls

    def call(self, method, session=None, **params):
        number = self.send(method, session, **params)
        while (message := self.receive()).get("id") != number:
            if "method" in message and message.get("sessionId") in self.tabs:
                self.tabs[message["sessionId"]].notice(message["method"], message["params"])
        if "error" in message:
            raise BrowserError("%s: %s" % (method, message["error"]))
        return message["result"]


class Tab:
    """`faults` collects exceptions and violations of the page's policy, `requests` the method and
    URL of all that it asks for. `accepts` is the reply to the page's next confirm()."""

    def __init__(self, browser):
        self.browser, self.faults, self.requests, self.accepts = browser, [], [], True
        self.target = browser.call("Target.createTarget", url="about:blank")["targetId"]
        self.session = browser.call("Target.attachToTarget", targetId=self.target, flatten=True)[
            "sessionId"
        ]
        browser.tabs[self.session] = self
        for domain in ("Runtime", "Log", "Network", "Page"):
            self.call(domain + ".enable")
        self.set_viewport()

    def call(self, method, **params):
        return self.browser.call(method, self.session, **params)

    def sign_in_at(self, node, token=None):
        """Opens the console of a cluster's node. Chromium takes no CA from a file, so this tab
        checks no certificates from now on."""
        self.call("Security.setIgnoreCertificateErrors", ignore=True)
        self.open(node.address_url + "/ui")
        self.wait_for_text("Paste a token")
        self.type("dialog input", token or node.token)
        self.press("Enter")
        self.until("!document.querySelector('dialog[open]')")

    def notice(self, event, params):
        """Handles an event that the browser has sent for this tab."""
        if event == "Network.requestWillBeSent":
            self.requests.append((params["request"]["method"], params["request"]["url"]))
        elif event == "Page.javascriptDialogOpening":
            self.browser.send("Page.handleJavaScriptDialog", self.session, accept=self.accepts)
            self.accepts = True
        elif event == "Runtime.exceptionThrown":
            self.faults.append(params["exceptionDetails"])
        elif event == "Log.entryAdded" and params["entry"]["source"] in ("security", "javascript"):
            self.faults.append(params["entry"]["text"])

    def set_viewport(self, width=1180, height=800, scheme="light", scale=1):
        self.call(
            "Emulation.setDeviceMetricsOverride",
            width=width,
            height=height,
            deviceScaleFactor=scale,
            mobile=False,
        )
        self.call(
            "Emulation.setEmulatedMedia",
            features=[{"name": "prefers-color-scheme", "value": scheme}],
        )

    def run(self, script):
        """Evaluates JavaScript in the page, and returns its value."""
        result = self.call(
            "Runtime.evaluate",
            expression=script,
            returnByValue=True,
            awaitPromise=True,
            userGesture=True,
        )
        if "exceptionDetails" in result:
            raise BrowserError("%s: %s" % (script, result["result"].get("description")))
        return result["result"].get("value")

    def until(self, script):
        """Polls until the script has a true value, and returns it. It may fail meanwhile, as
        when the page is being replaced."""
        deadline, pause = time.monotonic() + TIMEOUT_S, 0.01
        while True:
            try:
                if result := self.run(script):
                    return result
            except BrowserError as error:
                result = error
            if time.monotonic() > deadline:
                raise BrowserError(
                    "never true: %s\nlast: %s\nfaults: %s\npage: %.2000s"
                    % (script, result, self.faults, self.text("body"))
                )
            time.sleep(pause)
            pause = min(pause * 1.5, 0.25)

    def open(self, url):
        """Loads a new document, even if only the fragment differs."""
        if self.run("window.isOld = true, location.href") != "about:blank" != url:
            self.open("about:blank")
            self.run("window.isOld = true")
        self.call("Page.navigate", url=url)
        self.until("!window.isOld && document.readyState == 'complete'")

    def go(self, fragment):
        """Follows a link within the page."""
        self.run(
            """location.hash == %s || new Promise((resolve) => {
            addEventListener('hashchange', () => resolve(), {once: true});
            location.hash = %s})"""
            % (json.dumps(fragment), json.dumps(fragment))
        )

    def texts(self, selector):
        return self.run(
            "[...document.querySelectorAll(%s)].map((e) => e.textContent)" % json.dumps(selector)
        )

    def text(self, selector):
        return "".join(self.texts(selector))

    @staticmethod
    def finder(selector, text):
        """JavaScript for the first visible element that matches the selector and has the text."""
        return (
            "[...document.querySelectorAll(%s)].find((e) => e.checkVisibility() && "
            "e.textContent.includes(%s))" % (json.dumps(selector), json.dumps(text))
        )

    def wait_for_text(self, text, selector="body"):
        """Waits until a visible element that matches the selector contains the text."""
        self.until("Boolean(%s)" % self.finder(selector, text))

    def click(self, text, selector="a, button"):
        """Waits for a visible element that contains the text, and clicks it."""
        self.until("(%s.click(), true)" % self.finder(selector, text))

    def locate(self, text, selector="a, button"):
        """Waits for a visible element that contains the text, and returns its center."""
        return self.until(
            "((e) => (e.scrollIntoView({block: 'nearest'}), e = e.getBoundingClientRect(),"
            " [e.x + e.width / 2, e.y + e.height / 2]))(%s)" % self.finder(selector, text)
        )

    def click_at(self, point, count=1):
        """Clicks with the mouse. `count` is 2 for the second half of a double click."""
        x, y = point
        for kind in ("mousePressed", "mouseReleased"):
            self.call(
                "Input.dispatchMouseEvent", type=kind, x=x, y=y, button="left", clickCount=count
            )

    def type(self, selector, text):
        """Replaces the text of a field."""
        self.until("((e) => (e.focus(), e.select(), true))(%s)" % self.finder(selector, ""))
        self.call("Input.insertText", text=text)

    def select_text(self, text):
        """Waits for a text node that contains the text, and selects that part of it."""
        self.until(
            """((text) => {
            const nodes = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
            for (let node; (node = nodes.nextNode()); ) {
                const at = node.data.indexOf(text);
                if (at < 0) continue;
                getSelection().setBaseAndExtent(node, at, node, at + text.length);
                return true;
            }})(%s)"""
            % json.dumps(text)
        )

    def press(self, keys, is_held=False):
        """Presses a key such as "Escape" or "Control+Enter". A key that is held repeats."""
        modifier, _, key = keys.rpartition("+")
        code, text = KEYS[key]
        for kind in ("keyDown", "keyUp"):
            self.call(
                "Input.dispatchKeyEvent",
                type=kind,
                key=key,
                code=key,
                autoRepeat=is_held,
                modifiers=MODIFIERS[modifier],
                windowsVirtualKeyCode=code,
                text="" if modifier else text,
            )

    def paste(self):
        """Returns the text in the clipboard, without changing the page."""
        self.run("""window.pasted = new Promise((resolve) => addEventListener("paste", (event) => {
            event.preventDefault();
            resolve(event.clipboardData.getData("text/plain"));
        }, {once: true})), true""")
        self.call("Input.dispatchKeyEvent", type="keyDown", commands=["paste"])
        return self.run("window.pasted")

    def choose_file(self, path):
        self.wait_for_text("", "input[type=file]")
        field = self.call("Runtime.evaluate", expression=self.finder("input[type=file]", ""))
        self.call("DOM.setFileInputFiles", files=[path], objectId=field["result"]["objectId"])

    def save_picture(self, path):
        with open(path, "wb") as file:
            file.write(base64.b64decode(self.call("Page.captureScreenshot")["data"]))
