"""Runs the commands of config/guides/containers.md with the files in config/containers, on the
stand-ins of containers.py. Keys that are written before a recovery must be there after it."""

import contextlib
import os
import pathlib
import re
import shlex
import shutil
import subprocess
import tempfile
import unittest

import pytest

from cluster.isolation import become_router
from harness import TOP, require

pytestmark = [pytest.mark.integration, pytest.mark.races_timer]


def commands_of(heading):
    page = (TOP / "config/guides/containers.md").read_text()
    section = page.split("# %s\n" % heading)[1].split("\n#")[0]
    return re.findall(r"^ *\$ (.*)", section, re.M)


class Containers(unittest.TestCase):
    def prepare(self, example):
        undo = contextlib.ExitStack()
        self.addCleanup(undo.close)
        try:
            import containers  # needs Python 3.10, which the default suite does not
            become_router(undo)
        except (SyntaxError, OSError) as error:
            require(False, "no container can be set up: %s" % error)

        undo.callback(os.umask, os.umask(0o022))
        work = pathlib.Path(undo.enter_context(tempfile.TemporaryDirectory(prefix="varve-image-")))
        self.dir = shutil.copytree(TOP / "config/containers" / example, work / example,
                                   ignore=shutil.ignore_patterns("secrets"))
        self.engine = containers.Engine(work, undo)
        self.bare = containers.Spec({}, [], None)
        kind = containers.Kubernetes if example == "kubernetes" else containers.Compose
        self.system, self.keys = kind(self.engine, self.dir), []
        self.follow("Make the secret")

    def attempt(self, line):
        """Returns the errors of a command that fails, and otherwise None."""
        if not line.startswith(("docker", "kubectl")):
            subprocess.run(line, shell=True, cwd=self.dir, check=True)
            return None

        line, _, output = line.partition(" > ")
        words = shlex.split(line)
        if words[:4] == ["docker", "run", "--rm", "--entrypoint"]:
            done = self.engine.run(self.bare._replace(command=[words[4], *words[6:]]))
        else:
            done = self.system.perform(words)
        if output:
            (self.dir / output).write_text(done.stdout)
        return done.stderr if done and done.returncode != 0 else None

    def follow(self, heading):
        for line in commands_of(heading):
            if loop := re.fullmatch("until (.*); do sleep 1; done", line):
                self.engine.until(lambda loop=loop: self.attempt(loop[1]) is None)
            else:
                self.assertIsNone(self.attempt(line), line)

    def varve(self, name, *args):
        done = self.engine.execute(name, ["varve", "--timeout=50s", *args])
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout

    def check_and_write(self):
        """Each container has all keys so far, and gets one more."""
        for name in self.engine.running:
            self.keys.append("model/%02d" % len(self.keys))
            self.varve(name, "put", self.keys[-1], "x")
        for name in self.engine.running:
            self.assertEqual(self.varve(name, "ls", "model/").split(), self.keys)

    def test_one_server_with_compose(self):
        self.prepare("single")
        self.follow("Run one server with Compose")
        self.assertIn("BEGIN CERTIFICATE", (self.dir / "ca.pem").read_text())
        self.assertEqual(self.varve("varve", "get", "greeting").strip(), "hello")
        self.assertEqual(self.engine.execute("varve", ["sh"]).returncode, 127)

        # The guide's restore keeps the tokens.
        self.varve("varve", "token", "create", "shop", "--scopes=read")
        self.varve("varve", "backup", "rm", "monday")
        self.follow("Run one server with Compose")
        self.assertIn("shop", self.varve("varve", "token", "ls"))

        # A secret that anybody can change is refused even there.
        (self.dir / "secrets/varve").chmod(0o666)
        self.assertIn("/run/secrets/varve",
                      self.attempt("docker compose exec varve varved --check-config"))

    def test_three_nodes_with_compose(self):
        self.prepare("cluster")
        for heading in ("Run three nodes with Compose",
                        "Replace a store, or add a removed node again", "Restore a backup"):
            self.follow(heading)
            self.check_and_write()

        self.attempt("docker compose stop a c")
        for name in "ac":
            shutil.rmtree(self.engine.dir / "volumes" / (name + "-data"))
        self.attempt("docker compose up -d")
        self.follow("Continue after the loss of two volumes")
        self.check_and_write()

        self.follow("Use a node's store alone")
        for name in ("CLUSTER", "CLUSTER_JOIN", "NODE_NAME", "PEER_URL"):
            del self.system.services["b"]["environment"]["VARVE_" + name]
        self.attempt("docker compose up -d --wait b")
        self.check_and_write()

    def test_three_nodes_in_kubernetes(self):
        self.prepare("kubernetes")
        for heading in ("Run three nodes in Kubernetes", "Restart or upgrade the pods",
                        "Recover in Kubernetes"):
            self.follow(heading)
            self.check_and_write()
        self.assertTrue((self.engine.dir / "volumes/data-varve-2/store.old-1").is_dir())

        # All objects select the pods, and the budget leaves a quorum.
        specs = {key: one["spec"] for key, one in self.system.objects.items()
                 if "selector" in one.get("spec", {})}
        nodes = specs["StatefulSet", "varve"]
        for selector in (spec["selector"] for spec in specs.values()):
            self.assertEqual(selector.get("matchLabels", selector),
                             nodes["template"]["metadata"]["labels"])
        self.assertLess(2 * specs["PodDisruptionBudget", "varve"]["maxUnavailable"],
                        nodes["replicas"])
