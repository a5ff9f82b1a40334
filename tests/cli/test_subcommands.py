"""The help and the usage errors of the subcommands of backup, token and cluster."""

import re
import unittest

import pytest

from cli_case import UNREACHABLE_URL
from exit_status import VarveExit
from programs import run_varve, run_varve_tool

pytestmark = pytest.mark.quick


class Subcommands(unittest.TestCase):
    def output_of(self, line, code=VarveExit.OK):
        """Runs a command line of varve or varve-tool, and returns its output and its errors."""
        program, *args = line.split()
        done = run_varve(UNREACHABLE_URL, *args) if program == "varve" else run_varve_tool(*args)
        self.assertEqual(done.returncode, code, done)
        return (done.stdout + (done.stderr or b"")).decode()

    def test_each_subcommand_has_a_help_with_its_usage_and_an_example(self):
        for command in "varve backup", "varve token", "varve cluster", "varve-tool cluster":
            overview = self.output_of(command + " --help")
            names = re.findall(rf"(?m)^  (?:{command} )?([a-z-]+)", overview)
            self.assertTrue(names, overview)

            for name in names:
                self.assertRegex(
                    self.output_of(f"{command} {name} --help"),
                    rf"(?s)^usage: {command} {name}\s.*\nexample: {command} {name}\s",
                )

    def test_the_help_of_a_subcommand_lists_only_its_own_options(self):
        for line, options in (
            ("varve backup create -h", ["--salvage", "--stale"]),
            ("varve help token ls", ["--stale"]),
            ("varve cluster confirm --help", ["--drop"]),
            ("varve-tool help cluster leave", ["--config"]),
            ("varve-tool cluster secret --help", []),
        ):
            self.assertEqual(re.findall(r"--[a-z-]+", self.output_of(line)), options, line)

    def test_wrong_usage_gets_a_suggestion_or_its_reason(self):
        for line, advice in (
            ("varve backup lsit", "did you mean ls?"),
            ("varve backup craete --help", "did you mean create?"),
            ("varve token list", "did you mean ls?"),
            ("varve cluster stauts", "did you mean status?"),
            ("varve-tool cluster jion a", "did you mean join?"),
            ("varve backup", "varve backup create [NAME]"),
            ("varve backup monday", "varve backup create [NAME]"),
            ("varve token create shop", "--scopes is required"),
            ("varve cluster move 0-9", "--to is required"),
            ("varve cluster remove west --dry-run", "--dry-run does not apply"),
        ):
            self.assertIn(advice, self.output_of(line, code=VarveExit.USAGE), line)
