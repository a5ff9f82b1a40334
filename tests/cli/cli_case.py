"""What the tests of `varve` and `varve-tool` share: ways to run them, in a pipe, on a terminal, or
against a server that sends prepared responses."""

import base64
import contextlib
import json
import os
import pathlib
import pty
import signal
import socket
import subprocess
import tempfile
import threading
import time
import unittest

import harness
from exit_status import VarveExit
from programs import TIMEOUT_S, run_varve, varve_path

MINUTE_S, HOUR_S, DAY_S = 60, 3600, 86400
UNREACHABLE_URL = "http://127.0.0.1:1"  # nothing listens on this port
HISTORY = "0123456789abcdef"  # the history id of a store that a scripted server pretends to have
CTRL_C, CTRL_D, CTRL_Z = b"\x03", b"\x04", b"\x1a"


def json_lines(*objects):
    """The objects as the input of `batch` or `import`, or as a stream: a line of JSON each."""
    return b"".join(json.dumps(one).encode() + b"\n" for one in objects)


def parse_json_lines(text):
    return [json.loads(line) for line in text.splitlines()]


def program_path(name):
    """The path of a program of the build under test."""
    folder = "../../tests/bench" if name == "varve-bench" else ""
    return os.path.join(os.path.dirname(varve_path()), folder, name)


def read_tree(folder):
    """Returns {path: content} of all files below the folder. A folder's content is False."""
    return {path: path.is_file() and path.read_bytes() for path in pathlib.Path(folder).rglob("*")}


def start_daemon(test, *args, env=None):
    """Starts a varved that runs until the test ends."""
    daemon = harness.Daemon(args, env)
    test.addCleanup(daemon.remove)
    return daemon.start()


@contextlib.contextmanager
def input_without_pause(given):
    """Yields the arguments with which subprocess.run feeds `given` through a pipe. If the pipe can
    hold all of it, it is complete before the program starts. `varve import` writes what it has
    whenever its pipe pauses, so the outcome of a bad input would otherwise depend on timing."""
    reading, writing = os.pipe()
    with open(reading, "rb") as stdin:
        os.set_blocking(writing, False)
        is_complete = os.write(writing, given) == len(given)
        os.close(writing)
        yield {"stdin": stdin} if is_complete else {"input": given}


class RunsVarve:
    """Lets a test run `varve` on `self.url`, or on `url`. `given` is its standard input. The test
    fails unless the exit status is `code`."""

    url = None

    def run_varve(self, url, *args, **more):
        return run_varve(url, *args, **more)

    def varve_result(self, *args, code=VarveExit.OK, url=None, **more):
        """Returns the CompletedProcess."""
        done = self.run_varve(url or self.url, *args, **more)
        self.assertEqual(done.returncode, code, (args, more.get("given", b"")[:200], done.stderr))
        return done

    def varve(self, *args, **more):
        """Returns the output, as bytes."""
        return self.varve_result(*args, **more).stdout

    def varve_text(self, *args, **more):
        return self.varve(*args, **more).decode()

    def varve_json(self, *args, **more):
        return json.loads(self.varve(*args, **more))

    def varve_stderr(self, *args, **more):
        return self.varve_result(*args, **more).stderr.decode()

    def exported_items(self, *args, **more):
        """The lines of `varve export`, parsed, without the last one, which has their count."""
        return parse_json_lines(self.varve("export", *args, **more))[:-1]

    def stored_values(self):
        """Returns {key: value} of the whole store."""
        return {item["key"]: base64.b64decode(item["value"]) for item in self.exported_items()}


class SharedServerCase(RunsVarve, harness.Case):
    """Runs `varve` on the daemon that all tests of a file share."""

    def setUp(self):
        super().setUp()
        self.url = "http://127.0.0.1:%d" % self.daemon.port


class FolderCase(RunsVarve, unittest.TestCase):
    """Runs programs in `self.dir`, a new and empty folder. Unless a test changes `self.url`, varve
    works on the store ./data in it, which the first write creates."""

    url = "./data"

    def setUp(self):
        self.dir = self.enterContext(tempfile.TemporaryDirectory(prefix="varve-cli-"))

    def run_program(self, name, *args, env=None, given=b""):
        """Returns the CompletedProcess, whatever its exit status is."""
        with input_without_pause(given) as input_arguments:
            return subprocess.run(
                [program_path(name), *args],
                cwd=self.dir,
                check=False,
                env=harness.clean_env(env),
                capture_output=True,
                timeout=TIMEOUT_S,
                **input_arguments,
            )

    def run_varve(self, url, *args, **more):
        return self.run_program("varve", "--url", url, *args, **more)

    def output_of(self, name, *args, code=0, **more):
        """Runs a program, whose exit status must be `code`. Returns its output, as bytes."""
        done = self.run_program(name, *args, **more)
        self.assertEqual(done.returncode, code, (name, args, done.stdout[-2000:], done.stderr))
        return done.stdout

    def assert_usage_error(self, name, *args, says="", **more):
        """Runs a program, which must refuse its arguments, with `says` in the first line."""
        done = self.run_program(name, *args, **more)
        self.assertEqual(done.returncode, VarveExit.USAGE, (name, args, more, done.stderr))
        self.assertIn(says.encode(), done.stderr.split(b"\n")[0], (name, args))


# Terminals


def start_on_terminal(command, env=None, cwd=None):
    """Starts the command on a new controlling terminal. Returns its process id, and the descriptor
    of the keyboard and the screen, which the caller closes. An alarm kills a command that hangs."""
    child, terminal = pty.fork()
    if child == 0:
        signal.alarm(TIMEOUT_S)
        os.chdir(cwd or ".")
        os.execvpe(command[0], command, harness.clean_env(env))
    return child, terminal


def wait_for_exit_status(child):
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])


def run_on_terminal(command, env=None, typed=b""):
    """Runs the command on a terminal. Returns all that appears there, and the exit status."""
    child, terminal = start_on_terminal(command, env)
    shown = b""
    with contextlib.suppress(OSError):  # reading fails once the command has exited
        if typed:
            os.write(terminal, typed)
        while data := os.read(terminal, 65536):
            shown += data
    os.close(terminal)
    return shown, wait_for_exit_status(child)


# A server that sends prepared bytes

HANG_UP = "hang up"  # closes the connection
PAUSE = "pause"  # sends nothing for PAUSE_S
PAUSE_S = 0.2


def http_response(status, body=b"", headers=()):
    """The bytes of a response, with a Content-Length. `headers` are (name, value)."""
    fields = "".join("%s: %s\r\n" % field for field in [*headers, ("Content-Length", len(body))])
    return ("HTTP/1.1 %d Scripted\r\n%s\r\n" % (status, fields)).encode() + body


def play_response(peer, response):
    """Returns whether the connection stays open."""
    for step in response if isinstance(response, list) else [response]:
        if step is HANG_UP:
            return False
        if step is PAUSE:
            time.sleep(PAUSE_S)
        else:
            peer.sendall(step)
    return True


def run_on_scripted_server(responses, *args, given=b""):
    """Runs varve against a server that has one of `responses` for each request. A response is
    bytes, HANG_UP, or a list of those and of PAUSE. Returns the CompletedProcess, and the requests
    that the server has received."""
    requests = []

    def serve(listener):
        while len(requests) < len(responses):
            try:
                peer, _ = listener.accept()
            except OSError:  # varve has exited
                return
            with peer, contextlib.suppress(OSError):  # varve may have given up
                while len(requests) < len(responses) and (data := peer.recv(65536)):
                    requests.append(data)
                    if not play_response(peer, responses[len(requests) - 1]):
                        break

    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=serve, args=[listener], daemon=True)
        thread.start()
        done = run_varve("http://127.0.0.1:%d" % listener.getsockname()[1], *args, given=given)
        listener.shutdown(socket.SHUT_RDWR)
        thread.join()
    return done, requests
