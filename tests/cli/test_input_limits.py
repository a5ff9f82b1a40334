"""The commands reject oversized input in little memory, and admit whatever the store's settings
allow."""

import contextlib
import itertools
import os
import struct
import subprocess
import sys
import tempfile
from collections.abc import Iterable

import pytest

import harness
from buckets import export
from cli_case import FolderCase, http_response, program_path, run_on_scripted_server, start_daemon
from constants import BATCH_OPS_MAX, KIB, MIB, VALUE_BYTES_MAX
from exit_status import ToolExit, VarveExit
from offsite_case import OffsiteCase

PEAK_MIB_MAX = 240  # fits a container with 256 MiB
LARGEST_VALUE_BYTES = 64 * MIB  # the highest setting of max_value_bytes
ESCAPED = rb"\u0001"  # one byte of a value, in the longest form that JSON has
PUT = b'{"op":"put","key":"k","encoding":"utf8","value":"'

# A child inherits the peak of its parent, so a small process starts the command and measures it.
MEASURE = """import resource, subprocess, sys
status = subprocess.call(sys.argv[1:], stdout=sys.stderr)
print(resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss // 1024)
sys.exit(status)"""


def repeated(text: bytes, total_mib: int) -> Iterable[bytes]:
    return itertools.repeat(text * (MIB // len(text)), total_mib)


def run_in_little_memory(command: list[str], parts: Iterable[bytes] = ()) -> tuple[int, str]:
    """Feeds `parts` to the command, and checks its peak. Returns its exit status and messages."""
    with tempfile.TemporaryFile() as messages:
        process = subprocess.Popen(
            [sys.executable, "-c", MEASURE, *command],
            env=harness.clean_env(),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=messages,
        )
        with contextlib.suppress(BrokenPipeError):  # it has seen enough
            process.stdin.writelines(parts)
        peak_mib = int(process.communicate()[0])
        messages.seek(0)
        text = messages.read().decode()
    if "ASAN_OPTIONS" not in os.environ:  # its realloc always copies
        assert peak_mib <= PEAK_MIB_MAX, (peak_mib, text)
    return process.returncode, text


@pytest.mark.gate
@harness.not_under_tsan("it only reads large input")
class Rejections(FolderCase):
    """The server has the default settings."""

    def setUp(self) -> None:
        super().setUp()
        self.url = start_daemon(self).url

    def assert_rejects(self, args: list[str], rows: dict[str, tuple]) -> None:
        """Each row has the exit status, a part of the message, and the parts of the input."""
        for name, (code, says, *parts) in rows.items():
            with self.subTest(name):
                status, message = run_in_little_memory(
                    [program_path("varve"), "--url", self.url, *args],
                    itertools.chain(
                        *([part] if isinstance(part, bytes) else part for part in parts)
                    ),
                )

                self.assertEqual(status, code, message)
                self.assertIn(says, message)
                self.assertEqual(self.stored_values(), {})

    def test_batch_stops_reading_at_the_limits(self) -> None:
        small, large = PUT + b'v"}\n', PUT + b"v" * (MIB // 2) + b'"}\n'
        usage, refused = VarveExit.USAGE, VarveExit.REFUSED
        self.assert_rejects(
            ["batch"],
            {
                "operations": (
                    usage,
                    "at most %d operations" % BATCH_OPS_MAX,
                    repeated(small, 400),
                ),
                "large values": (refused, "batch is too large", repeated(large, 800)),
                "one line": (refused, "line 2: the value is too", small, PUT, repeated(b"v", 400)),
                "escapes": (refused, "value is too large", PUT, repeated(ESCAPED, 400), b'"}\n'),
            },
        )

    def test_shell_stops_reading_at_the_limits(self) -> None:
        too_long = VarveExit.REFUSED, "line is too long"
        too_large = VarveExit.REFUSED, "the limit is %d" % VALUE_BYTES_MAX
        self.assert_rejects(
            ["shell"],
            {
                "one word": (*too_long, b"put k ", repeated(b"v", 400), b"\nput next v\n"),
                "many words": (*too_long, b"del ", repeated(b"k ", 60)),
                "JSON of quotes": (*too_large, b'put k ["', repeated(b"'", 60), b'"]'),
                "JSON": (*too_large, b"put k [", repeated(b"{},", 40), b"{}]"),
                "open JSON": (VarveExit.USAGE, "not valid JSON", b"put k [", repeated(b"{},", 40)),
            },
        )

    def test_import_rejects_a_large_value_before_building_it(self) -> None:
        too_large = VarveExit.USAGE, "the store accepts at most %d bytes" % VALUE_BYTES_MAX
        item = b'{"key":"k","encoding":"utf8","value":"'
        self.assert_rejects(
            ["import"],
            {
                "export": (*too_large, item, repeated(b"v", 400), b'"}\n'),
                "export with escapes": (*too_large, item, repeated(ESCAPED, 400), b'"}\n'),
            },
        )
        self.assert_rejects(["import", "--csv"], {"pair": (*too_large, b"k,", repeated(b"v", 60))})
        for args in (["--key", "id"], ["--key", "id", "--value", "data"]):
            self.assert_rejects(
                ["import", *args],
                {
                    "header": (*too_large, repeated(b"n", 63), b"\nv\n"),
                    "cell": (*too_large, b"id,data\n1,", repeated(b"\x01", 60)),
                    "key": (VarveExit.USAGE, "line 2", b"id,data\n", repeated(b"\x01", 60), b",v"),
                    "JSON": (*too_large, b'{"id":1,"data":"', repeated(b"v", 60), b'"}'),
                },
            )

    def test_write_with_an_endless_response_has_an_unknown_outcome(self) -> None:
        done, _ = run_on_scripted_server([http_response(200, bytes(129 * MIB))], "put", "k", "v")

        self.assertEqual(done.returncode, VarveExit.OUTCOME_UNKNOWN, done.stderr)
        self.assertIn(b"larger than 128 MiB", done.stderr)


@harness.not_under_tsan("it only reads large input")
class LargestSettings(OffsiteCase):
    def setUp(self) -> None:
        super().setUp()
        self.restart_daemon("--max-value-bytes=64MiB", "--max-body-bytes=256MiB")

    def run_varve(self, *args: str, given: Iterable[bytes]) -> None:
        with tempfile.TemporaryFile() as file:
            file.writelines(given)
            file.seek(0)
            done = subprocess.run(
                [program_path("varve"), "--url", self.daemon.url, *args],
                env=harness.clean_env(),
                stdin=file,
                capture_output=True,
                check=False,
            )
        self.assertEqual(done.returncode, VarveExit.OK, done.stderr)

    def test_commands_admit_the_largest_value(self) -> None:
        value = b"\n" * LARGEST_VALUE_BYTES
        item = b'{"key":"k","value":"%s"}\n' % harness.b64(value).encode()
        rows = {
            "batch": (value, [item, item]),  # together far above the default size of a body
            "import": (value, [item, b'{"count":1}\n']),
            "shell": (b"'" * LARGEST_VALUE_BYTES, [b"put k ", rb"\'" * LARGEST_VALUE_BYTES]),
        }
        for command, (expected, given) in rows.items():
            with self.subTest(command):
                self.put("k", b"old")

                self.run_varve(command, given=given)

                self.assertTrue(self.daemon.request("GET", "/raw/k").body == expected)

    def test_largest_value_of_control_characters_is_backed_up_and_restored(self) -> None:
        """Its line in the feed and in the bucket has 384 MiB."""
        sender = self.back_up_until(revision=0)

        self.put("k", b"\x01" * LARGEST_VALUE_BYTES)
        sender.until(lambda: len(self.objects("changes")) > 1)  # the first marks the beginning
        sender.stop()

        self.assertEqual(len(self.objects("base")), 1)
        self.assertTrue(self.restored_content() == export(self.daemon))


def pack_runs(name: str, byte: bytes, total_mib: int, is_single_segment: bool) -> bytes:
    """A zstd frame (RFC 8878) with the first line of the object `name`, and then a run of `byte`.
    Each block of 128 KiB takes four bytes."""
    first_line = b'{"object":"%s"}\n' % name.encode()
    block_bytes, run_length_type = 128 * KIB, 1
    count = total_mib * MIB // block_bytes
    flags = b"\xa0" if is_single_segment else b"\x80\x58"  # a size of 4 bytes; a window of 2 MiB
    runs = (
        struct.pack("<I", block_bytes << 3 | run_length_type << 1 | (number == count))[:3] + byte
        for number in range(1, count + 1)
    )
    return b"".join(
        [
            b"\x28\xb5\x2f\xfd" + flags + struct.pack("<I", len(first_line) + total_mib * MIB),
            struct.pack("<I", len(first_line) << 3)[:3] + first_line,
            *runs,
        ]
    )


@pytest.mark.gate
@harness.not_under_tsan("it only reads large input")
class CorruptObjects(OffsiteCase):
    def test_restore_rejects_a_small_object_that_expands_to_a_gigabyte(self) -> None:
        self.back_up_each_in_its_own_object(self.put("a"), "b")
        store = self.dir / "restored"

        for kind, byte, is_single_segment in itertools.product(
            ["changes", "base"], [b"x", b"\n"], [False, True]
        ):
            with self.subTest(kind=kind, byte=byte, is_single_segment=is_single_segment):
                path = self.objects(kind)[-1]
                name = str(path.relative_to(self.folder))
                path.write_bytes(pack_runs(name, byte, 1024, is_single_segment))

                status, message = run_in_little_memory(self.tool_command("restore", store))

                self.assertEqual(status, ToolExit.DAMAGED, message)
                self.assertIn(path.name + ": is damaged", message)
                self.assertFalse(store.exists())
