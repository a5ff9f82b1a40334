"""Scripts that are piped into `varve shell`. A line may depend on those before it."""

import pytest

from cli_case import FolderCase, program_path, run_on_terminal
from exit_status import VarveExit


class Script(FolderCase):
    @pytest.mark.quick
    def test_script_stops_at_first_failure(self):
        self.varve("shell", given=b"put report precious\nput archive older\n")

        for line, code in (
            (b"cp report archive", VarveExit.CONDITION_FAILED),
            (b"cp reprot copy", VarveExit.NO_SUCH_KEY),  # the status of a read, but it is a write
            (b"cp --prefix none/ copy/", VarveExit.NO_SUCH_KEY),
            (b"touch none", VarveExit.CONDITION_FAILED),
            (b"incr report", VarveExit.REFUSED),
            (b"PUT copy", VarveExit.USAGE),
            (b"cpp report copy", VarveExit.USAGE),
            (b"cp report 'copy", VarveExit.USAGE),
            (b"put copy {'a':1}", VarveExit.USAGE),
            (b"cp report co\0py", VarveExit.USAGE),
            (b"del copy # but keep the report", VarveExit.USAGE),
            (b"DEL copy && get report", VarveExit.USAGE),
            (b"del copy; get report", VarveExit.USAGE),
        ):
            with self.subTest(line):
                script = b"get none\n%s\ndel report\n" % line

                message = self.varve_stderr("shell", given=script, code=code)

                self.assertIn("stopped at line 2", message)
                self.assertEqual(self.varve("get", "report"), b"precious")

    @pytest.mark.quick
    def test_script_continues_after_reading_absent_key(self):
        script = b"put a 1\nget none\nget --json none\nttl none\nGET none\nget a\n"

        output = self.varve("shell", given=script, code=VarveExit.NO_SUCH_KEY)

        self.assertEqual(output, b"(nil)\n1\n")

    @pytest.mark.quick
    def test_script_may_have_comments_and_keys_that_resemble_them(self):
        script = b"  # it's a comment\nput '#a' #fff\nget '#a'\nput b|c 1\ndel '#a' b|c\ncount\n"

        self.assertEqual(self.varve("shell", given=script), b"#fff\n0\n")

    @pytest.mark.quick
    def test_words_lose_their_quotes_unless_they_are_json(self):
        rows = [  # as typed, and as stored
            (b"''", b""),
            (b"""a'b c'"d e"f""", b"ab cd ef"),
            (rb"a\ b\'\\", b"a b'\\"),
            (rb"'a\\b\'", b"a\\\\b\\"),
            (rb'"C:\temp \"a\" \\"', b'C:\\temp "a" \\'),
            (rb"""{"it's": "a \"b\""}""", rb"""{"it's": "a \"b\""}"""),
            (b"{user1}/name", b"{user1}/name"),
        ]
        script = b"".join(b" put\tk  %s \nget k\n" % typed for typed, _ in rows)

        output = self.varve("shell", given=script)

        self.assertEqual(output.splitlines(), [stored for _, stored in rows])

    @pytest.mark.quick
    def test_script_rejects_backslash_at_its_end(self):
        self.varve("shell", given=b"put a 1\ndel a\\", code=VarveExit.USAGE)

        self.assertEqual(self.varve("get", "a"), b"1")

    def test_typed_lines_continue_after_failure_even_if_output_is_piped(self):
        command = [
            "sh",
            "-c",
            '"$0" --url "$1" shell | cat',
            program_path("varve"),
            self.dir + "/data",
        ]

        run_on_terminal(command, typed=b"putt a 1\nput a 2\nquit\n")

        self.assertEqual(self.varve("get", "a"), b"2")
