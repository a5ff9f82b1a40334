"""A command either obeys all of its arguments or rejects them."""

import base64
import re
import shlex

import pytest

from cli_case import UNREACHABLE_URL, FolderCase
from documents import read_text
from exit_status import ToolExit, VarveExit

pytestmark = pytest.mark.quick


def key64(key: str) -> str:
    return base64.urlsafe_b64encode(key.encode()).decode().rstrip("=")


class RepeatedOptions(FolderCase):
    def test_second_value_is_rejected(self) -> None:
        self.varve("shell", given=b"put a/1 x\nput b/1 x\n")
        before = self.stored_values()

        for option, line in (
            ("--prefix", "varve --url ./data del --prefix a/ --prefix=b/ --yes"),
            ("--key", "varve --url ./data import --key a --key b --last-wins"),
            ("--if-revision", "varve --url ./data put a/1 y --if-revision 9 --if_revision 1"),
            ("--encoding", "varve --url ./data export --encoding json --encoding utf8"),
            ("--times", "varve --url ./data top -n1 --times 1"),
            ("--url", "varve --url ./other del a/1 --url ./data"),
            ("--until", "varve-tool restore bucket new --until 1h --until 2h"),
            ("--key-file", "varve-tool drill bucket --key-file a --key-file b"),
        ):
            with self.subTest(line):
                self.assert_usage_error(*line.split(), says=option + " is specified more than once")

        self.assertEqual(self.stored_values(), before)

    def test_shell_rejects_second_value_only_within_one_line(self) -> None:
        script = b"put a 1 --ttl 1h --json\nput b 1 --ttl 1h\ndel --prefix a --prefix b --yes\n"

        message = self.varve_stderr("--json", "shell", given=script, code=VarveExit.USAGE)

        self.assertIn("stopped at line 3", message)
        self.assertEqual(list(self.stored_values()), ["a", "b"])

    def test_last_value_counts_in_varved(self) -> None:
        for program in ["varved"], ["varve", "serve"]:
            settings = self.output_of(*program, "--data-dir=a", "--data-dir=b", "--print-config")

            self.assertRegex(settings, rb"(?m)^data_dir = b\b")

    def test_variables_can_override_options_of_shipped_commands(self) -> None:
        """Each command gets past its options, and then finds no server or no bucket."""
        shipped = re.compile(r"(varve backup to|varve-tool drill) \S*BACKUP_TO\S* ([^$\n]*)\$")
        status_of = {"varve backup to": VarveExit.UNREACHABLE, "varve-tool drill": ToolExit.DAMAGED}
        for path in (
            "systemd/varve-backup.service",
            "systemd/varve-drill.service",
            "config/containers/single/compose.yaml",
            "config/containers/kubernetes/backup.yaml",
            "config/guides/containers.md",
        ):
            commands = shipped.findall(read_text(path))
            self.assertTrue(commands, path)
            for command, defaults in commands:
                with self.subTest(path=path, command=command):
                    overrides = re.sub(r"\d+d\b", "30d", defaults)
                    words = shlex.split(f"{command} {self.dir}/bucket {defaults} {overrides}")

                    self.output_of(
                        *words, env={"VARVE_URL": UNREACHABLE_URL}, code=status_of[command]
                    )


class Bounds(FolderCase):
    def setUp(self) -> None:
        super().setUp()
        self.varve("shell", given=b"put log/1 x\nput log/2 x\nput log0 x\n")

    def test_bound_outside_prefix_is_rejected_with_full_key(self) -> None:
        for line, meant in (
            ("ls log/ --start 2", "log/2"),
            ("ls log/ --start log0", "log/log0"),
            ("ls --prefix log/ -r --after 2", "log/2"),
            ("count log/ --end z", "log/z"),
            ("count log/ --end log00", "log/log00"),
            ("export log/ --start log/1 --end 2", "log/2"),
            ("watch log/ --start 2", "log/2"),
            (f"ls --key64 {key64('log/')} --start {key64('2')}", key64("log/2")),
        ):
            with self.subTest(line):
                message = self.varve_stderr(*line.split(), code=VarveExit.USAGE)

                self.assertIn(f'did you mean "{meant}"?', message)

    def test_end_may_be_end_of_prefix(self) -> None:
        self.assertEqual(self.varve("ls", "log/", "--start", "log/2", "--end", "log0"), b"log/2\n")

    def test_empty_export_does_not_blame_prefix_for_bounds(self) -> None:
        message = self.varve_stderr("export", "log/", "--start", "log/3")

        self.assertIn("no key is within these bounds", message)


class SecondCommandInShell(FolderCase):
    def test_del_rejects_operator_without_spaces(self) -> None:
        self.varve("shell", given=b"put tmp x\nput cache x\n")

        operators = ";", "&&", "||", "|", "&", ">", "<"
        lines = [f"del tmp{operator}get cache" for operator in operators]
        lines += ["DEL 'tmp';get cache", "del tmp> cache", "del tmp;", "rm tmp&&stats"]
        for line in lines:
            with self.subTest(line):
                self.varve("shell", given=line.encode() + b"\n", code=VarveExit.USAGE)

                self.assertEqual(list(self.stored_values()), ["cache", "tmp"])

    def test_del_accepts_quoted_operators(self) -> None:
        script = b"put a;b x\nput c&&d x\nput e|f x\ndel 'a;b' c\\&\\&d e|f \ncount\n"

        self.assertEqual(self.varve("shell", given=script), b"0\n")
