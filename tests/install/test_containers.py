"""Runs the commands of config/guides/containers.md with the files in config/containers, on the
stand-ins of containers.py. Keys that are written before a recovery must be there after it."""

import contextlib
import functools
import os
import pathlib
import re
import shutil
import subprocess
import tempfile
import threading
import unittest

import pytest

from buckets import FolderAsS3, backup_variables
from cluster.commands import tool_path
from cluster.isolation import become_router
from documents import container_backup_options, container_commands
from harness import TOP, require, require_module

pytestmark = [pytest.mark.integration, pytest.mark.races_timer]


class Containers(unittest.TestCase):
    def set_up_example(self, example):
        """Copies this folder of config/containers, and makes its secret. Starts no container."""
        undo = contextlib.ExitStack()
        self.addCleanup(undo.close)
        try:
            import containers  # needs Python 3.10, which the default suite does not

            become_router(undo)
        except (SyntaxError, OSError) as error:
            require(False, "no container can be set up: %s" % error)

        undo.callback(os.umask, os.umask(0o022))
        work = pathlib.Path(undo.enter_context(tempfile.TemporaryDirectory(prefix="varve-image-")))
        self.dir = shutil.copytree(
            TOP / "config/containers" / example,
            work / example,
            ignore=shutil.ignore_patterns("secrets"),
        )
        self.engine = containers.Engine(work, undo)
        kind = containers.Kubernetes if example == "kubernetes" else containers.Compose
        self.system, self.keys = kind(self.engine, self.dir), []
        self.paste = functools.partial(containers.paste, self.system)
        self.follow_guide("Make the secret")

    def run_line(self, line):
        """Runs a command line. Returns its output if it fails, and otherwise None."""
        done = self.paste(line)
        return done.stdout if done.returncode != 0 else None

    def follow_guide(self, heading):
        """Runs the commands of this section, each of which must succeed. In between, it does what
        the text asks for: it writes backup.env, and waits for the first base backup."""
        for line in container_commands(heading):
            if " drill" in line:
                self.engine.until(lambda line=line: self.run_line(line) is None)
                continue
            done = self.paste(line)
            self.assertEqual(done.returncode, 0, line + "\n" + done.stdout)
            if "token create" in line:
                self.start_bucket(token=done.stdout.strip())

    def paste_again(self, heading):
        """Runs the commands of this section, whether or not they succeed."""
        self.paste("\n".join(container_commands(heading)))

    def secret_files(self):
        paths = (self.dir / "ca.pem", *(self.dir / "secrets").rglob("*"))
        return {path: path.read_text() for path in paths if path.is_file()}

    def varve(self, container, *args):
        done = self.engine.execute(container, ["varve", "--timeout=50s", *args])
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout

    def write_at_each_node_and_assert_all_keys(self):
        """Each container writes one more key. Then each must list all that were written so far."""
        for name in self.engine.running:
            self.keys.append("model/%02d" % len(self.keys))
            self.varve(name, "put", self.keys[-1], "x")
        for name in self.engine.running:
            self.assertEqual(self.varve(name, "ls", "model/").split(), self.keys)

    def start_bucket(self, token):
        """Serves the guide's bucket on the router, and writes secrets/backup.env for it."""
        (self.dir / "bucket").mkdir()
        server = self.enterContext(FolderAsS3(self.dir / "bucket", "0.0.0.0", bucket="my-bucket"))
        threading.Thread(target=server.serve_forever).start()
        self.addCleanup(server.shutdown)
        router = "10.0.1.1"  # on the link to the first container
        settings = backup_variables(server, router) + container_backup_options()
        (self.dir / "secrets/backup.env").write_text(settings + "VARVE_CLIENT_TOKEN=%s\n" % token)

    def assert_bucket_is_encrypted(self):
        done = subprocess.run(
            [tool_path(), "drill", self.dir / "bucket/shop"],
            capture_output=True,
            text=True,
            check=False,
        )
        self.assertNotEqual(done.returncode, 0, done.stdout)
        self.assertIn("--key-file", done.stderr)

    def test_one_server_with_compose_is_restored_from_its_bucket_and_keeps_its_tokens(self):
        """The guide puts the key `example/greeting`, and creates the token `backup`."""
        self.set_up_example("single")
        self.follow_guide("Run one server with Compose")

        self.follow_guide("Back up the server, and restore it")

        self.assertTrue((self.engine.dir / "volumes/data/store.old-1").is_dir())
        self.assertEqual(self.varve("varve", "get", "example/greeting").strip(), "hello")
        self.assertIn("backup", self.varve("varve", "token", "ls"))
        self.assert_bucket_is_encrypted()

    def test_second_paste_keeps_secrets_of_compose(self):
        self.set_up_example("single")
        sections = ("Run one server with Compose", "Back up the server, and restore it")
        for heading in sections:
            self.follow_guide(heading)
        before = self.secret_files()

        for heading in ("Make the secret", *sections):
            self.paste_again(heading)

        self.assertEqual(self.secret_files(), before)

    def test_a_backup_that_belongs_to_root_can_be_restored_into_a_new_volume(self):
        """That is how `docker compose cp` leaves a backup."""
        self.set_up_example("single")
        self.follow_guide("Run one server with Compose")
        self.varve("varve", "backup", "create", "monday")
        self.run_line("docker compose stop varve")
        shutil.rmtree(self.engine.dir / "volumes/data")
        subprocess.run(
            ["chown", "-R", "0:0", self.engine.dir / "volumes/backups/monday"], check=True
        )

        restore = "docker compose run --rm --user 0 tool restore /backups/monday /data/store"
        self.assertIsNone(self.run_line(restore + " --replace"))
        self.run_line("docker compose up -d --wait")

        self.assertEqual(self.varve("varve", "get", "example/greeting").strip(), "hello")

    def test_one_server_with_compose_guards_its_secret(self):
        self.set_up_example("single")
        self.follow_guide("Run one server with Compose")

        # Under /run/secrets anybody may read the secret, but one that anybody can write is refused.
        (self.dir / "secrets/varve").chmod(0o666)
        errors = self.run_line("docker compose exec varve varved --check-config")
        self.assertIn("/run/secrets/varve", errors or "the secret was accepted")

    def test_three_nodes_with_compose_keep_all_keys_through_each_recovery_of_the_guide(self):
        """The nodes are a, b and c. Each recovery continues with the same cluster."""
        self.set_up_example("cluster")
        for heading in (
            "Run three nodes with Compose",
            "Replace a store, or add a removed node again",
            "Restore a backup",
        ):
            self.follow_guide(heading)
            self.write_at_each_node_and_assert_all_keys()

        # The backup from the first paste is missing the newest keys, and must not be restored.
        self.paste_again("Restore a backup")
        self.write_at_each_node_and_assert_all_keys()

        # Only b keeps its data.
        self.run_line("docker compose stop a c")
        for name in ("a", "c"):
            shutil.rmtree(self.engine.dir / "volumes" / (name + "-data"))
        self.run_line("docker compose up -d")
        self.follow_guide("Continue after the loss of two volumes")
        self.write_at_each_node_and_assert_all_keys()

        # b becomes a single server. The guide's text names the action and these variables.
        self.run_line("docker compose stop")
        leave = "docker compose run --rm --entrypoint varve-tool b cluster leave"
        self.assertIsNone(self.run_line(leave))
        for name in ("CLUSTER", "CLUSTER_JOIN", "NODE_NAME", "PEER_URL"):
            del self.system.services["b"]["environment"]["VARVE_" + name]
        self.run_line("docker compose up -d --wait b")
        self.write_at_each_node_and_assert_all_keys()

    def test_a_cluster_that_has_lost_all_data_volumes_is_restored_by_root_or_by_its_user(self):
        self.set_up_example("cluster")
        self.follow_guide("Run three nodes with Compose")
        self.write_at_each_node_and_assert_all_keys()
        self.varve("a", "backup", "create", "monday")
        restore = ["varve-tool", "cluster", "init", "--again", "--from", "/backups/monday"]

        for name, user in (("the image's user", None), ("root", (0, 0))):
            with self.subTest(name):
                self.run_line("docker compose stop")
                for node in "abc":
                    shutil.rmtree(self.engine.dir / "volumes" / (node + "-data"))

                done = self.engine.run(self.system.spec("a", restore)._replace(user=user))

                self.assertEqual(done.returncode, 0, done.stderr)
                self.run_line("docker compose up -d --wait")
                self.assertEqual(self.varve("c", "ls", "model/").split(), self.keys)

    def test_three_nodes_in_kubernetes_keep_all_keys_through_a_restart_and_a_recovery(self):
        self.set_up_example("kubernetes")

        for heading in (
            "Run three nodes in Kubernetes",
            "Restart or upgrade the pods",
            "Recover one pod",
        ):
            self.follow_guide(heading)
            self.write_at_each_node_and_assert_all_keys()

    def test_kubernetes_restores_encrypted_backup_and_survives_failed_restore(self):
        self.set_up_example("kubernetes")
        self.follow_guide("Run three nodes in Kubernetes")
        self.write_at_each_node_and_assert_all_keys()
        self.follow_guide("Back up the cluster")
        self.assert_bucket_is_encrypted()

        (restore,) = container_commands("Restore the cluster")
        self.assertIsNotNone(self.run_line(restore.replace("my-bucket/shop", "my-bucket/missing")))
        for number in range(3):
            self.assertTrue((self.engine.dir / f"volumes/data-varve-{number}/store").is_dir())

        self.run_line("kubectl delete pod varve-recovery")
        self.follow_guide("Restore the cluster")
        self.assertTrue((self.engine.dir / "volumes/data-varve-0/store.old-1").is_dir())
        self.assertEqual(self.varve("varve-2.varve-nodes", "ls", "model/").split(), self.keys)


class BuildContext(unittest.TestCase):
    def test_context_has_only_copied_paths_and_no_secrets(self):
        """In an ignore file, the last pattern that matches a path decides."""
        containerfile = TOP / "config/packaging/Containerfile"
        copies = re.findall(r"^COPY (?!--from)(.*) \S+$", containerfile.read_text(), re.M)
        copied = {path.split("/")[0] for paths in copies for path in paths.split()}

        ignored = containerfile.with_suffix(".dockerignore").read_text()
        first, *exceptions, last = re.findall(r"^[^#].*", ignored, re.M)

        self.assertEqual((first, last), ("*", "**/secrets"))
        self.assertCountEqual(exceptions, ["!" + path for path in copied])


class KubernetesObjects(unittest.TestCase):
    """What the stand-in for Kubernetes does not act on."""

    def setUp(self):
        text = (TOP / "config/containers/kubernetes/statefulset.yaml").read_text()
        self.specs = {
            (one["kind"], one["metadata"]["name"]): one["spec"]
            for one in require_module("yaml").safe_load_all(text)
            if "spec" in one
        }

    def test_each_selector_selects_the_pods_of_the_nodes(self):
        labels = self.specs["StatefulSet", "varve"]["template"]["metadata"]["labels"]

        for kind_and_name, spec in self.specs.items():
            with self.subTest(kind_and_name):
                # A Service lists its labels directly, the other kinds under matchLabels.
                selector = spec.get("selector") or spec["podSelector"]
                self.assertEqual(selector.get("matchLabels", selector), labels)

    def test_only_the_nodes_reach_etcd_and_everybody_reaches_the_ports_for_clients(self):
        policy = self.specs["NetworkPolicy", "varve"]
        etcd_ports = {
            port["port"]
            for port in self.specs["Service", "varve-nodes"]["ports"]
            if port["name"].startswith("etcd")
        }
        for_everybody, for_nodes = policy["ingress"]

        self.assertEqual(for_everybody, {"ports": [{"port": 7070}, {"port": 6380}]})  # HTTP, Redis
        self.assertEqual(for_nodes["from"], [{"podSelector": policy["podSelector"]}])
        self.assertEqual({port["port"] for port in for_nodes["ports"]}, etcd_ports)

    def test_the_disruption_budget_leaves_a_majority_of_the_nodes(self):
        nodes = self.specs["StatefulSet", "varve"]["replicas"]
        evicted = self.specs["PodDisruptionBudget", "varve"]["maxUnavailable"]

        self.assertGreater(nodes - evicted, nodes / 2)
