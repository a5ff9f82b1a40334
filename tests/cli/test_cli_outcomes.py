"""What scripts and people get from varve if something fails: exit statuses, retries and messages.
Also what it shows on a terminal."""

import json
import re
import signal
import socket
import subprocess
import time
import unittest

import pytest

import harness
from cli_case import (
    CTRL_D,
    HANG_UP,
    PAUSE,
    SharedServerCase,
    http_response,
    json_lines,
    run_on_scripted_server,
    run_on_terminal,
    start_daemon,
)
from exit_status import VarveExit
from programs import TIMEOUT_S, varve_path

WRITE_DONE = http_response(200, headers=[("X-Varve-Revision", 1)])


def refusal(status, body, retry_after_s=1):
    return http_response(status, body, headers=[("Retry-After", retry_after_s)])


class ExitStatuses(SharedServerCase):
    def test_each_kind_of_failure_has_its_exit_status_and_a_message(self):
        key = self.prefix
        self.assertEqual(self.varve_stderr("put", key, "v"), "")

        for code, args in (
            (VarveExit.NO_SUCH_KEY, ["get", key + "-absent"]),
            (VarveExit.USAGE, ["get"]),
            (VarveExit.USAGE, ["get", key, "--no-such"]),
            (VarveExit.USAGE, ["put", key, "--ttl", "x"]),
            (VarveExit.USAGE, ["gett", key]),
            # The server takes a time to live of at most 36,525 days.
            (VarveExit.REFUSED, ["put", key, "v", "--ttl", "9999999d"]),
            (VarveExit.CONDITION_FAILED, ["put", key, "v", "--if-absent"]),
        ):
            self.assertNotEqual(self.varve_stderr(*args, code=code), "", args)

    def test_a_port_on_which_nobody_listens_is_unreachable(self):
        with socket.socket() as unused:
            unused.bind(("127.0.0.1", 0))

            self.varve(
                "put",
                "k",
                "v",
                url="http://127.0.0.1:%d" % unused.getsockname()[1],
                code=VarveExit.UNREACHABLE,
            )

    def test_get_fails_if_its_output_is_full_or_closed(self):
        self.varve("put", self.prefix, "v")

        to_full_disk, to_closed_output = (
            self.run_varve(
                self.url,
                "get",
                self.prefix,
                launcher=["sh", "-c", 'exec "$@" ' + redirection, "sh"],
            )
            for redirection in (">/dev/full", ">&-")
        )

        self.assertEqual(to_full_disk.returncode, VarveExit.OTHER_FAILURE)
        self.assertIn(b"No space left", to_full_disk.stderr)
        self.assertEqual(to_closed_output.returncode, VarveExit.OTHER_FAILURE)

    def test_a_listing_ends_silently_when_its_reader_leaves(self):
        """As in `varve ls | head -1`."""
        more_than_a_pipe_holds = 9000
        self.varve(
            "batch",
            given=json_lines(
                *(
                    {"op": "put", "key": self.prefix + str(number), "value": ""}
                    for number in range(more_than_a_pipe_holds)
                )
            ),
        )

        for command in ("ls", "export"):
            with subprocess.Popen(
                [varve_path(), "--url", self.url, command, self.prefix],
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
            ) as process:
                process.stdout.readline()
                process.stdout.close()

                self.assertIn(process.wait(TIMEOUT_S), (-signal.SIGPIPE, VarveExit.PIPE_CLOSED))
                self.assertEqual(process.stderr.read(), b"")


class Messages(SharedServerCase):
    def test_the_directory_of_a_running_server_is_refused_with_both_its_addresses(self):
        redis_address = "127.0.0.1:%d" % harness.free_port()
        daemon = start_daemon(self, "--resp-listen", redis_address)

        message = self.varve_stderr("count", url=daemon.data_dir, code=VarveExit.UNREACHABLE)

        self.assertCountEqual(
            re.findall(r"127.0.0.1:\d+", message), [redis_address, "127.0.0.1:%d" % daemon.port]
        )

    def test_a_server_that_hangs_up_at_once_is_suspected_to_be_the_redis_port(self):
        done, _ = run_on_scripted_server([HANG_UP], "count")

        self.assertIn(b"Redis", done.stderr)

    def test_a_stream_that_breaks_off_points_to_the_servers_health(self):
        head_without_body = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"

        done, _ = run_on_scripted_server([head_without_body], "export")

        self.assertIn(b"see /health", done.stderr)

    def test_restore_points_to_varve_tool(self):
        for args in (["restore", "monday"], ["help", "restore"], ["shell"]):
            done = self.run_varve(self.url, *args, given=b"restore monday\n")

            self.assertIn(b"varve-tool restore", done.stderr, args)

    def test_the_manual_and_the_completion_know_all_that_the_help_lists(self):
        overview = self.varve_text("help")
        commands = re.findall(r"(?m)^  ([a-z]+) ", overview)
        self.assertGreater(len(commands), 15, "the pattern no longer finds the commands")
        all_help = overview + "".join(self.varve_text("help", command) for command in commands)
        subcommands = re.findall(r"(?m)^  varve (backup|cluster|token) (\S+)", all_help)
        all_help += "".join(self.varve_text("help", *words) for words in subcommands)
        options = re.findall(r"(?m)^  (?:-., )?(--[a-z0-9-]+)", all_help)

        manual = (harness.TOP / "config/man/varve.1.scd").read_text("utf-8")
        completion = self.varve_text("completion", "bash")

        # The manual has names in bold, as in *get*, and some options only in their short form.
        short_forms = {"--reverse": "-r", "--long": "-l", "--null": "-0", "--times": "-n"}
        for command in commands:
            self.assertRegex(manual, r"\*%s\b" % command)
            self.assertIn(command, completion)
        for command, subcommand in subcommands:
            self.assertRegex(completion, r"%s\).*\b%s\b" % (command, subcommand))
        for option in options:
            self.assertTrue("*" + short_forms.get(option, option) in manual, option)


class Retries(unittest.TestCase):
    """A write is repeated only if the server reports that it did not take effect."""

    def test_a_write_without_a_response_is_not_repeated(self):
        """By itself, libcurl would repeat it, because the connection has been used before."""
        responses = [WRITE_DONE, HANG_UP, WRITE_DONE]

        done, requests = run_on_scripted_server(responses, "shell", given=b"put a 1\nput b 2\n")

        self.assertEqual(done.returncode, VarveExit.OUTCOME_UNKNOWN, done.stderr)
        self.assertEqual(len(requests), 2, "one for each put")

    def test_a_write_is_repeated_after_the_pause_that_a_busy_server_asks_for(self):
        busy = refusal(503, b'{"code": "busy"}', retry_after_s=1)
        began = time.monotonic()

        done, requests = run_on_scripted_server([busy, busy, WRITE_DONE], "put", "a", "1")

        self.assertEqual((done.returncode, len(requests)), (VarveExit.OK, 3), done.stderr)
        self.assertGreaterEqual(time.monotonic() - began, 2, "a second after each refusal")

    def test_a_refused_write_is_not_repeated_without_a_pause_within_the_timeout(self):
        busy = b'{"code": "busy"}'
        responses = {
            "no Retry-After": http_response(503, busy),
            "an hour": refusal(503, busy, retry_after_s=3600),
            "an overflow in milliseconds": refusal(503, busy, retry_after_s=2**61 + 1),
        }

        for name, response in responses.items():
            done, requests = run_on_scripted_server([response, WRITE_DONE], "put", "a", "1")

            self.assertEqual(done.returncode, VarveExit.REFUSED, (name, done.stderr))
            self.assertEqual(len(requests), 1, name)

    def test_a_write_of_unknown_outcome_is_not_repeated_despite_retry_after(self):
        """A proxy may add Retry-After, or fail after it has passed the write on."""
        for response in (
            refusal(503, b'{"code": "outcome_unknown"}'),
            refusal(503, b"reset"),
            refusal(502, b""),
            refusal(504, b'{"code": "timeout"}'),
        ):
            done, requests = run_on_scripted_server([response, WRITE_DONE], "put", "a", "1")

            self.assertEqual(done.returncode, VarveExit.OUTCOME_UNKNOWN, (response, done.stderr))
            self.assertEqual(len(requests), 1, response)

    def test_a_read_is_repeated_after_the_failure_of_a_proxy(self):
        done, requests = run_on_scripted_server([refusal(502, b""), WRITE_DONE], "get", "a")

        self.assertEqual(len(requests), 2, done.stderr)

    def test_remove_node_succeeds_if_an_unconfirmed_attempt_took_effect(self):
        """Removing etcd's leader can lose the confirmation. The retry then finds no such node."""
        gone = http_response(404, b'{"code": "not_found"}')
        unconfirmed = {
            "no quorum": refusal(503, b'{"code": "no_quorum"}'),
            "proxy error": refusal(502, b""),
        }

        for name, response in unconfirmed.items():
            done, requests = run_on_scripted_server([response, gone], "cluster", "remove-node", "f")

            self.assertEqual((done.returncode, len(requests)), (VarveExit.OK, 2), name)
            self.assertIn(b"node f is not in the cluster", done.stdout, name)

    def test_remove_node_fails_if_its_first_attempt_finds_no_such_node(self):
        gone = http_response(404, b'{"code": "not_found"}')

        done, _ = run_on_scripted_server([gone], "cluster", "remove-node", "f")

        self.assertEqual((done.returncode, done.stdout), (VarveExit.NO_SUCH_KEY, b""))

    def test_an_export_that_resumes_stays_in_its_group(self):
        revision = [("X-Varve-Revision", 1)]
        item = json_lines({"key": "k/1", "value": ""})
        missing = b" " * 1000
        cut_off = [http_response(200, item + missing, revision).removesuffix(missing), HANG_UP]
        rest = http_response(200, json_lines({"count": 0, "revision": 1}), revision)

        done, requests = run_on_scripted_server([cut_off, rest], "export", "k/", "--group", "a")

        self.assertEqual((done.returncode, len(requests)), (VarveExit.OK, 2), done.stderr)
        self.assertIn(b"group=a", requests[1])


class Timeouts(unittest.TestCase):
    """--timeout applies to connections without progress, and not to slow ones. A PAUSE is 0.2 s."""

    def assert_succeeds_eventually(self, responses, *args, given=b""):
        """Repeats the command, because on a busy machine the scripted server may really be late."""
        harness.until(
            lambda: (
                run_on_scripted_server(responses, *args, given=given)[0].returncode == VarveExit.OK
            )
        )

    def test_a_response_that_keeps_arriving_may_take_longer_than_the_timeout(self):
        head = b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\n"
        ten_bytes_in_two_seconds = [head, *[PAUSE, b"x"] * 10]

        self.assert_succeeds_eventually([ten_bytes_in_two_seconds], "--timeout", "1s", "get", "k")

    def test_a_response_that_stalls_for_the_timeout_fails(self):
        head_without_body = b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\n"

        # While the server has another response left, it keeps the connection open.
        done, _ = run_on_scripted_server([head_without_body, b""], "--timeout", "1s", "get", "k")

        self.assertEqual(done.returncode, VarveExit.UNREACHABLE, done.stderr)
        self.assertIn(b"no data was transferred for 1000 ms", done.stderr)

    def test_the_timeout_grows_with_the_size_of_a_write(self):
        """The body is sent at once, but may still be in the buffers of a slow link."""
        after_two_seconds = [
            *[PAUSE] * 10,
            b"HTTP/1.1 204 No Content\r\nX-Varve-Revision: 1\r\n\r\n",
        ]
        value = b"x" * 500_000  # each 32 KB add a second

        self.assert_succeeds_eventually(
            [after_two_seconds], "--timeout", "500ms", "put", "k", given=value
        )


class WrongResponses(unittest.TestCase):
    """A broken or hostile server causes a failure, and neither a wrong result nor a loop."""

    def test_export_succeeds_only_if_the_last_line_confirms_the_count(self):
        item = b'{"key":"a","value":"","encoding":"base64","revision":1}\n'
        last_line = b'{"count":%d,"revision":1,"truncated":false}\n'

        # An incomplete stream counts as a broken connection.
        for name, body, code in (
            ("complete", item + last_line % 1, VarveExit.OK),
            ("no last line", item, VarveExit.UNREACHABLE),
            ("an item too few", item + last_line % 2, VarveExit.UNREACHABLE),
            ("cut within a line", item[:9], VarveExit.UNREACHABLE),
        ):
            done, _ = run_on_scripted_server([http_response(200, body)], "export")

            self.assertEqual(done.returncode, code, name)

    def test_ls_rejects_a_page_with_too_many_keys_or_too_long_a_key(self):
        limit = 1000
        for keys, options in (
            (["k"] * (limit + 1), ["--limit", str(limit)]),
            (["k" * 5000], ["--dirs"]),
        ):  # a key has at most 4096 bytes
            page = {
                "items": [{"key": key, "revision": 1} for key in keys],
                "count": len(keys),
                "revision": 1,
                "truncated": False,
            }
            response = http_response(200, json.dumps(page).encode())

            done, requests = run_on_scripted_server([response, HANG_UP], "ls", *options)

            self.assertEqual(done.returncode, VarveExit.OTHER_FAILURE, done.stderr)
            self.assertEqual(len(requests), 1, "it has asked again")

    def test_ls_does_not_ask_again_after_a_truncated_page_without_a_cursor(self):
        page = http_response(200, b'{"items":[],"count":0,"truncated":true,"revision":1}')

        done, requests = run_on_scripted_server([page, HANG_UP], "ls")

        self.assertEqual(done.returncode, VarveExit.OTHER_FAILURE, done.stderr)
        self.assertEqual(len(requests), 1)

    def test_import_if_absent_does_not_ask_again_after_a_conflict_that_names_no_key(self):
        export = json_lines(
            {"key": "a", "value": "", "revision": 1},
            {"count": 1, "revision": 1, "truncated": False},
        )

        done, requests = run_on_scripted_server(
            [http_response(412, b"{}"), HANG_UP], "import", "--if-absent", given=export
        )

        self.assertEqual(done.returncode, VarveExit.CONDITION_FAILED, done.stderr)
        self.assertEqual(len(requests), 1)


class Terminal(SharedServerCase):
    def varve_on_terminal(self, *args, typed=b"", launcher=()):
        """Returns all that appears on the terminal, and the exit status."""
        return run_on_terminal(
            [*launcher, varve_path(), "--url", self.url, *args],
            {"TERM": "dumb", "HOME": "/nonexistent"},
            typed,
        )

    def test_shell_keeps_typed_letters_beyond_ascii(self):
        key, value = self.key("caf\u00e9"), "\u00e9".encode()

        self.varve_on_terminal("shell", typed=b"put %s %s\nQUIT\n" % (key, value))

        self.assertEqual(self.get(key), value)

    @pytest.mark.full_only
    def test_shell_keeps_letters_beyond_ascii_on_a_system_without_locales(self):
        without_locales = [
            *harness.require_namespaces("--mount"),
            "sh",
            "-c",
            'mount -t tmpfs none /usr/lib/locale && exec "$0" "$@"',
        ]
        key, value = self.key("caf\u00e9"), "\u00e9".encode()

        self.varve_on_terminal(
            "shell", typed=b"put %s %s\nQUIT\n" % (key, value), launcher=without_locales
        )

        self.assertEqual(self.get(key), value)

    def test_shell_completes_only_what_all_matching_keys_share(self):
        """The shell reads 40 candidates (COMPLETE_KEYS). Here all of those continue with an "a"."""
        shared = self.key("shared/")
        names = [b"a%d" % number for number in range(50)] + [b"b"]
        self.varve("shell", given=b"".join(b"put %s v\n" % (shared + name) for name in names))

        # The tab must complete "shar" to "shared/", and not to "shared/a".
        self.varve_on_terminal("shell", typed=b"put %s\tb new\nQUIT\n" % self.key("shar"))

        self.assertEqual(self.get(shared + b"b"), b"new")

    def test_keys_and_values_cannot_control_the_terminal_except_with_raw(self):
        escape, bell = b"\x1b", b"\x07"
        key = self.key("\x1b[31m")  # this would turn the text red
        self.varve("put", key, given=b"\x1b]0;title\x07 \xff two\nlines")  # this would set a title

        for args in (
            ["get", key],
            ["ls", self.prefix],
            ["get", key + b"-absent"],
            ["export", self.prefix],
        ):
            shown, _ = self.varve_on_terminal(*args)
            self.assertNotIn(escape, shown, args)
            self.assertNotIn(bell, shown, args)

        self.assertEqual(
            self.varve_on_terminal("get", key),
            (b"\\x1b]0;title\\x07 \\xff two\r\nlines\r\n", VarveExit.OK),
        )
        self.assertIn(escape, self.varve_on_terminal("get", "--raw", key)[0])

    def test_a_terminal_shows_backslashes_as_they_are_but_a_piped_listing_escapes_them(self):
        """Stored JSON must look like JSON. A script must be able to undo the escapes of `ls`."""
        key, document = self.key("k"), rb'{"name":"JSC \"MASSA\""}'
        self.varve("put", key, given=document)

        for args in (["get", key], ["ls", "--values", key]):
            self.assertIn(document, self.varve_on_terminal(*args)[0], args)
        self.assertIn(rb'JSC \x5c"MASSA', self.varve("ls", "--values", key))

    def test_json_on_a_terminal_escapes_a_control_character_that_json_would_allow(self):
        csi = "\x9b"  # means the same as ESC [
        key = self.prefix + csi + "31m"
        self.varve("put", key, "v")

        for args in (["ls", "--json", key], ["get", "--json", key], ["export", key]):
            shown, _ = self.varve_on_terminal(*args)

            self.assertNotIn(csi, shown.decode(), args)
            self.assertEqual(json.loads(shown.splitlines()[0])["key"], key, args)

    def test_deletion_by_prefix_asks_and_deletes_only_after_a_yes(self):
        for name in ("\x1b[31m", "\x9b31m"):  # the question shows these keys
            self.varve("put", self.prefix + name, "v")

        for answer, code, keys_left in (
            (CTRL_D, VarveExit.USAGE, 2),
            (b"n\n", VarveExit.USAGE, 2),
            (b"y\n", VarveExit.OK, 0),
        ):
            shown, status = self.varve_on_terminal("del", "--prefix", self.prefix, typed=answer)

            self.assertEqual(status, code, shown)
            self.assertEqual(self.varve("count", self.prefix), b"%d\n" % keys_left, answer)
