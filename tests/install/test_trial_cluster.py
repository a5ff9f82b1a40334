"""Runs config/cluster.sh in its own network namespace, because its ports are fixed."""

import contextlib
import os
import pathlib
import subprocess
import tempfile
import unittest

import pytest

from cluster.isolation import become_router
from harness import TOP, clean_env, require, require_program, until, varved_path

pytestmark = pytest.mark.integration


class TrialCluster(unittest.TestCase):
    def setUp(self):
        self.undo = contextlib.ExitStack()
        self.addCleanup(self.undo.close)
        require_program("curl")
        self.tools = {name: require_program(name) for name in ("etcd", "etcdctl")}
        try:
            become_router(self.undo)
        except OSError as error:
            require(False, "no network namespace can be set up: %s" % error)
        self.dir = pathlib.Path(self.undo.enter_context(tempfile.TemporaryDirectory()))

    def start(self, name, **variables):
        """Starts the script in a new directory. Returns its process and its log file."""
        tools, log = self.dir / name / "build-tools", self.dir / name / "output"
        tools.mkdir(parents=True)
        for tool, path in self.tools.items():
            os.symlink(path, tools / tool)
        with open(log, "wb") as output:
            process = subprocess.Popen(
                ["sh", TOP / "config/cluster.sh"],
                env=clean_env(
                    {"BUILD_DIR": str(tools.parent), "VARVED": varved_path(), **variables}
                ),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )
        self.undo.callback(process.wait)
        self.undo.callback(process.terminate)
        return process, log

    def test_trial_leaves_other_stores_and_servers_alone(self):
        """The reader's shell names a real store. For the second run, the ports are taken."""
        first, log = self.start("first", VARVE_DATA_DIR=str(self.dir / "real"))
        until(lambda: first.poll() is not None or "is ready" in log.read_text(), log.read_text)
        self.assertIsNone(first.poll(), log.read_text())
        self.assertFalse((self.dir / "real").exists())

        second, log = self.start("second")

        self.assertEqual(second.wait(), 1)
        self.assertIn("port 7071 is already in use", log.read_text())
