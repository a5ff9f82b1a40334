"""Stands in for Docker Compose and Kubernetes, as far as config/guides/containers.md uses them.

A container is a network, a mount and a process namespace, with a root that has only the programs of
the build, a shell, and their libraries. User, variables and entry point come from the
Containerfile, and all else from the YAML files. Each start gets a new address. It needs root.
"""

import collections
import contextlib
import http.client
import json
import os
import pathlib
import re
import shlex
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import tempfile

import yaml

from cluster import COMMAND_TIMEOUT_S
from cluster.commands import tool_path
from cluster.isolation import Host
from harness import SANITIZER_REPORT, TOP, require_program, until, varved_path
from programs import varve_path

HOST_USER = 1000  # owns the secret's file, as the user who runs Compose does

# `mounts` has (path on the host, path in the container, "ro" or "rw"). Without `user`, which is a
# user id and a group id, that of the image applies.
Spec = collections.namedtuple("Spec", "env mounts command user", defaults=[None])
Running = collections.namedtuple("Running", "spec host process")

# Stands in for docker and kubectl in a shell. It passes its arguments to `paste`.
CLIENT = """#!%s -S
import json, os, socket, sys
words = [os.path.basename(sys.argv[0]), *sys.argv[1:]]
if words[-1] == "-":
    words.append(sys.stdin.read())
with socket.socket(socket.AF_UNIX) as server:
    server.connect(os.environ["CONTAINERS_SOCKET"])
    server.sendall(json.dumps(words).encode() + b"\\n")
    status, output, errors = json.load(server.makefile())
sys.stdout.write(output)
sys.stderr.write(errors)
sys.exit(status)
"""


def paste(system, script):
    """Runs a script in the directory of a Compose or a Kubernetes, which performs its calls of
    docker and kubectl in this thread. Returns the CompletedProcess, with all output in stdout."""
    with contextlib.ExitStack() as undo:
        work = undo.enter_context(tempfile.TemporaryDirectory(dir=system.engine.dir))
        for name in ("docker", "kubectl"):
            with open(os.path.join(work, name), "w", encoding="utf-8") as file:
                file.write(CLIENT % sys.executable)
            os.chmod(file.name, 0o755)
        server = undo.enter_context(socket.create_server(work + "/socket", family=socket.AF_UNIX))
        server.settimeout(0.05)
        output = undo.enter_context(tempfile.TemporaryFile("w+"))
        shell = subprocess.Popen(
            ["sh", "-c", script],
            cwd=system.dir,
            env={"PATH": work + ":/usr/bin:/bin", "CONTAINERS_SOCKET": work + "/socket"},
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
        )
        undo.callback(shell.wait)
        undo.callback(shell.kill)

        while shell.poll() is None:
            try:
                client, _ = server.accept()
            except TimeoutError:
                continue
            with client, client.makefile() as request:
                done = perform(system, json.loads(request.readline()))
                result = (done.returncode, done.stdout, done.stderr) if done else (0, "", "")
                client.sendall(json.dumps(result).encode())
        output.seek(0)
        return subprocess.CompletedProcess(script, shell.returncode, output.read())


def perform(system, words):
    """Like Compose.perform, and also knows `docker run`."""
    match words:
        case ["docker", "run", "--rm", "--log-driver", "none", "--entrypoint", program, _, *rest]:
            return system.engine.run(Spec({}, [], [program, *rest]))
    return system.perform(words)


def failure(message):
    return subprocess.CompletedProcess([], 1, "", message + "\n")


def read_env_file(path):
    """Returns the variables as kubectl reads them, with any quotes as part of the values."""
    return dict(line.split("=", 1) for line in path.read_text().splitlines())


def instruction(name):
    """The arguments of all such instructions in the last stage of the Containerfile."""
    stage = (TOP / "config/packaging/Containerfile").read_text().rpartition("\nFROM ")[2]
    return " ".join(re.findall(r"^%s (.*)" % name, stage, re.M))


class Engine:
    """Runs containers in `folder`. The calling thread must have become a router."""

    def __init__(self, folder, undo):
        self.dir, self.root, self.undo = folder, folder / "image", undo
        self.running, self.host_count = {}, 0  # the former by host name
        self.entrypoint = json.loads(instruction("ENTRYPOINT"))
        self.user = [int(number) for number in instruction("USER").split(":")]

        for name in ("usr/bin", "proc", "dev", "etc", "var/tmp"):
            (self.root / name).mkdir(parents=True)
        (self.root / "var/tmp").chmod(0o1777)
        programs = {
            "varved": varved_path(),
            "varve": varve_path(),
            "varve-tool": tool_path(),
            "etcd": require_program("etcd"),
            "sh": require_program("sh"),
        }
        for name, path in programs.items():
            shutil.copy(path, self.root / "usr/bin" / name)
        listed = subprocess.run(
            ["ldd", *programs.values()], capture_output=True, text=True, check=False
        ).stdout  # etcd may be a static program
        subprocess.run(
            ["cp", "-L", "--parents", "-t", self.root, *set(re.findall(r"(/\S+) \(0x", listed))],
            check=True,
        )

    def volume(self, name, owner, mode):
        path = self.dir / "volumes" / name
        if not path.exists():
            path.mkdir(parents=True)
            os.chown(path, *owner)
            path.chmod(mode)
        return path

    def _new_host(self):
        self.host_count += 1
        return self.undo.enter_context(contextlib.closing(Host(self.host_count)))

    def _publish_names(self):
        """As in both systems, the name of a stopped container does not resolve."""
        lines = ["%s %s\n" % (one.host.address, name) for name, one in self.running.items()]
        (self.dir / "hosts").write_text("127.0.0.1 localhost\n" + "".join(lines))
        (self.dir / "hosts").replace(self.root / "etc/hosts")

    def _command(self, spec, host):
        steps = [
            ["mount", "-t", "proc", "proc", "%s/proc" % self.root],
            ["mount", "--rbind", "/dev", "%s/dev" % self.root],
        ]
        for source, target, mode in spec.mounts:
            point = self.root / target.lstrip("/")
            (point if source.is_dir() else point.parent).mkdir(parents=True, exist_ok=True)
            point.touch()
            steps.append(["mount", "-o", "bind," + mode, str(source), str(point)])

        variables = ["PATH=/usr/bin", *instruction("ENV").split(), *map("=".join, spec.env.items())]
        user, group = spec.user or self.user
        steps.append(
            [
                "exec",
                "env",
                "-i",
                *variables,
                shutil.which("unshare"),
                "--root=%s" % self.root,
                "--setuid=%d" % user,
                "--setgid=%d" % group,
                *spec.command,
            ]
        )
        return [
            *host.launcher,
            "unshare",
            "--mount",
            "--pid",
            "--fork",
            "sh",
            "-ec",
            "\n".join(map(shlex.join, steps)),
        ]

    def run(self, spec, host=None):
        """Runs a container to its end, and returns the subprocess.CompletedProcess."""
        return subprocess.run(
            self._command(spec, host or self._new_host()),
            capture_output=True,
            stdin=subprocess.DEVNULL,
            text=True,
            timeout=COMMAND_TIMEOUT_S,
            check=False,
        )

    def execute(self, name, command):
        running = self.running[name]
        return self.run(running.spec._replace(command=command), running.host)

    def start(self, name, spec):
        """Does nothing if it runs."""
        if name in self.running:
            return
        host = self._new_host()
        with open(self.dir / (name + ".log"), "ab") as log:
            process = subprocess.Popen(
                self._command(spec, host),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self.undo.callback(self._end, process, signal.SIGKILL)
        self.running[name] = Running(spec, host, process)
        self._publish_names()

    @staticmethod
    def _end(process, number, timeout_s=None):
        """unshare ignores SIGTERM, and passes on the status of its child."""
        if process.poll() is None:
            os.killpg(process.pid, number)
        return process.wait(timeout_s)

    def stop(self, name, grace_s):
        status = self._end(self.running.pop(name).process, signal.SIGTERM, grace_s)
        assert status == 0 and not SANITIZER_REPORT.search(self.logs()), self.logs()
        self._publish_names()

    def until(self, holds):
        """No container may exit meanwhile."""

        def check():
            assert all(one.process.poll() is None for one in self.running.values()), self.logs()
            return holds()

        return until(check, self.logs)

    def logs(self):
        return "\n".join(
            "%s:\n%s" % (path.name, path.read_text()[-3000:]) for path in self.dir.glob("*.log")
        )


class Compose:
    def __init__(self, engine, folder):
        self.engine, self.dir = engine, folder
        self.file = yaml.safe_load((folder / "compose.yaml").read_text())
        self.services = self.file["services"]

    def spec(self, name, command=None):
        service, mounts = self.services[name], []
        for volume, target, *mode in (text.split(":") for text in service.get("volumes", [])):
            if volume.startswith("./"):
                for path in (self.dir / volume, *(self.dir / volume).iterdir()):
                    os.chown(path, HOST_USER, HOST_USER)
                mounts.append((self.dir / volume, target, *mode))
                continue
            # A new volume gets the owner of the image's folder.
            assert volume in self.file["volumes"] and target in instruction("VOLUME").split()
            mounts.append((self.engine.volume(volume, self.engine.user, 0o1777), target, "rw"))
        for secret in service.get("secrets", []):
            path = self.dir / self.file["secrets"][secret]["file"]
            os.chown(path, HOST_USER, HOST_USER)
            mounts.append((path, "/run/secrets/" + secret, "ro"))

        entrypoint = [word.replace("$$", "$") for word in service.get("entrypoint", [])]
        return Spec(
            self.read_env_files(service) | service.get("environment", {}),
            mounts,
            command or entrypoint or self.engine.entrypoint,
        )

    def read_env_files(self, service):
        env = {}
        for entry in service.get("env_file", []):
            options = {"path": entry} if isinstance(entry, str) else entry
            path = self.dir / options["path"]
            if path.exists() or options.get("required", True):
                env |= {name: text.strip("\"'") for name, text in read_env_file(path).items()}
        return env

    def run_service(self, name, arguments, user=None):
        spec = self.spec(name)
        return self.engine.run(spec._replace(command=spec.command + arguments, user=user))

    def is_healthy(self, name):
        form, *command = self.services[name]["healthcheck"]["test"]
        assert form == "CMD", "any other form needs a shell"
        return self.engine.execute(name, command).returncode == 0

    def perform(self, words):
        """Returns the CompletedProcess if the command runs a program, and otherwise None."""
        by_default = [name for name, one in self.services.items() if "profiles" not in one]
        names = [word for word in words if word in self.services] or by_default
        match words:
            case ["docker", "compose", "up", "-d", *rest]:
                for name in names:
                    self.engine.start(name, self.spec(name))
                if "--wait" in rest:
                    self.engine.until(lambda: all(map(self.is_healthy, names)))
            case ["docker", "compose", "stop", *_]:
                for name in filter(self.engine.running.__contains__, reversed(names)):
                    grace = self.services[name].get("stop_grace_period", "10s")
                    self.engine.stop(name, int(grace.removesuffix("s")))
            case ["docker", "compose", "exec", "-T", name, *command] | [
                "docker",
                "compose",
                "exec",
                name,
                *command,
            ]:
                return self.engine.execute(name, command)
            case ["docker", "compose", "run", "--rm", "--entrypoint", program, name, *arguments]:
                return self.engine.run(self.spec(name, [program, *arguments]))
            case ["docker", "compose", "run", "--rm", "--user", "0", name, *arguments]:
                return self.run_service(name, arguments, user=(0, 0))
            case ["docker", "compose", "run", "--rm", name, *arguments]:
                return self.run_service(name, arguments)
            case _:
                raise AssertionError("unknown command: %s" % words)
        return None


def expand(text, env):
    """Replaces references to variables as Kubernetes does."""
    return re.sub(r"\$\((\w+)\)", lambda found: env[found[1]], text)


class Kubernetes:
    def __init__(self, engine, folder):
        self.engine, self.dir = engine, folder
        self.objects = {}  # by (kind, name)
        self.pods = {}  # of the StatefulSet; name: (host name, the pod's spec)
        self.finished_pods = {}  # name: CompletedProcess
        self.deleted_claims = []  # their volumes go with the pod that uses them

    def create(self, kind, name, source):
        """Creates a Secret or a ConfigMap from kubectl's option `source`."""
        if (kind, name) in self.objects:
            return failure("%s %s already exists" % (kind, name))
        match source.split("="):
            case ["--from-env-file", path]:
                data = read_env_file(self.dir / path)
            case ["--from-file", key, path]:
                data = {key: (self.dir / path).read_text()}
            case ["--from-file", path]:
                path = self.dir / path
                files = path.iterdir() if path.is_dir() else [path]
                data = {file.name: file.read_text() for file in files}
        self.objects[kind, name] = {"data": data}
        return None

    def data_of(self, kind, reference):
        key = kind, reference.get("name") or reference["secretName"]
        if key not in self.objects and reference.get("optional"):
            return {}
        return self.objects[key]["data"]

    def project(self, kind, reference):
        """Returns a new directory with the keys of a Secret or a ConfigMap. The kubelet links each
        key into a hidden directory. Files are root's, with the mode 0644."""
        folder = pathlib.Path(tempfile.mkdtemp(dir=self.engine.dir))
        folder.chmod(0o755)
        (folder / "..1").mkdir()
        (folder / "..data").symlink_to("..1")
        for key, text in self.data_of(kind, reference).items():
            (folder / "..1" / key).write_text(text)
            (folder / key).symlink_to("..data/" + key)
        return folder

    def variables(self, name, container):
        env = {}
        for source in container["envFrom"]:
            ((field, reference),) = source.items()
            env |= self.data_of("Secret" if field == "secretRef" else "ConfigMap", reference)
        for one in container["env"]:
            is_name = one.get("valueFrom") == {"fieldRef": {"fieldPath": "metadata.name"}}
            env[one["name"]] = name if is_name else expand(one["value"], env)
        return env

    def spec(self, name, pod, claims=()):
        # A new volume belongs to root, and only fsGroup lets the pod write to it.
        def claim(claim_name):
            owner = (0, pod["securityContext"].get("fsGroup", 0))
            return self.engine.volume(claim_name, owner, 0o2775)

        sources = {one: claim("%s-%s" % (one, name)) for one in claims}
        for one in pod["volumes"]:
            if "secret" in one:
                sources[one["name"]] = self.project("Secret", one["secret"])
            elif "configMap" in one:
                sources[one["name"]] = self.project("ConfigMap", one["configMap"])
            else:
                sources[one["name"]] = claim(one["persistentVolumeClaim"]["claimName"])

        (container,) = pod["containers"]
        mounts = [
            (sources[one["name"]], one["mountPath"], "ro" if one.get("readOnly") else "rw")
            for one in container["volumeMounts"]
        ]
        env = self.variables(name, container)
        command = container.get("command", self.engine.entrypoint) + container.get("args", [])
        return Spec(env, mounts, [expand(word, env) for word in command])

    def start_pods(self, name):
        """Starts all missing ones at once and publishes their names, as the file must ask for."""
        wanted = self.objects["StatefulSet", name]["spec"]
        service = self.objects["Service", wanted["serviceName"]]["spec"]
        assert wanted["podManagementPolicy"] == "Parallel"
        assert service["clusterIP"] == "None" and service["publishNotReadyAddresses"]

        pod = wanted["template"]["spec"]
        claims = [claim["metadata"]["name"] for claim in wanted["volumeClaimTemplates"]]
        for pod_name in ("%s-%d" % (name, number) for number in range(wanted["replicas"])):
            host_name = "%s.%s" % (pod_name, wanted["serviceName"])
            self.pods[pod_name] = host_name, pod
            self.engine.start(host_name, self.spec(pod_name, pod, claims))
        self.await_probes("livenessProbe")

    def passes(self, name, probe):
        """The kubelet asks the pod's address, has no token, and checks no certificate."""
        host_name, pod = self.pods[name]
        get = pod["containers"][0][probe]["httpGet"]
        assert get["scheme"] == "HTTPS"
        conn = http.client.HTTPSConnection(
            self.engine.running[host_name].host.address,
            get["port"],
            context=ssl._create_unverified_context(),
        )
        with contextlib.closing(conn), contextlib.suppress(OSError):
            conn.request("GET", get["path"])
            return conn.getresponse().status == 200
        return False

    def await_probes(self, probe):
        self.engine.until(lambda: all(self.passes(name, probe) for name in self.pods))

    def stop_pod(self, name):
        host_name, pod = self.pods.pop(name)
        self.engine.stop(host_name, pod["terminationGracePeriodSeconds"])

    def delete_pod(self, name):
        """Deletes it, and lets the StatefulSet replace it."""
        self.stop_pod(name)
        while self.deleted_claims:
            shutil.rmtree(self.engine.dir / "volumes" / self.deleted_claims.pop())
        self.start_pods(name.rpartition("-")[0])

    def apply(self, path):
        for one in yaml.safe_load_all(path.read_text()):
            name = one["metadata"]["name"]
            self.objects[one["kind"], name] = one
            if one["kind"] == "StatefulSet":
                self.start_pods(name)
            elif one["kind"] == "Deployment":
                self.engine.start(name, self.spec(name, one["spec"]["template"]["spec"]))

    def run_pod(self, pod):
        """Runs a single pod to its end."""
        name = pod["metadata"]["name"]
        if name in self.finished_pods:
            return failure("pod %s already exists" % name)
        self.finished_pods[name] = self.engine.run(self.spec(name, pod["spec"]))
        return None

    def perform(self, words):
        """Like Compose.perform. Standard input is the word that follows a last argument of "-"."""
        match words[1:]:
            case ["create", "secret", "generic", name, source]:
                return self.create("Secret", name, source)
            case ["create", "configmap", name, source]:
                return self.create("ConfigMap", name, source)
            case ["create", "-f", "-", text]:
                return self.run_pod(yaml.safe_load(text))
            case ["apply", "-f", path]:
                self.apply(self.dir / path)
            case ["exec", name, "--", *command] if name.startswith("deploy/"):
                return self.engine.execute(name.removeprefix("deploy/"), command)
            case ["exec", name, "--", *command]:
                return self.engine.execute(self.pods[name][0], command)
            case ["logs", "-f", name]:
                # kubectl exits with 0 even if the pod has failed.
                done = self.finished_pods[name]
                return subprocess.CompletedProcess(words, 0, done.stdout + done.stderr, "")
            case ["rollout", "status", _] | ["wait", "--for=condition=Ready", *_]:
                self.await_probes("readinessProbe")
            case ["wait", "--for=delete", *_]:
                assert not self.pods
            case ["wait", "--for=jsonpath={.status.containerStatuses[*].containerID}", name, _]:
                assert name.removeprefix("pod/") in self.finished_pods
            case ["wait", "--for=jsonpath={.status.phase}=Succeeded", name]:
                if self.finished_pods[name.removeprefix("pod/")].returncode != 0:
                    return failure("timed out waiting for the condition")
            case ["rollout", "restart", _]:
                for name in sorted(self.pods, reverse=True):
                    self.delete_pod(name)
                    self.await_probes("readinessProbe")
            case ["scale", _, "--replicas=0"]:
                for name in list(self.pods):
                    self.stop_pod(name)
            case ["scale", name, "--replicas=3"]:
                self.start_pods(name.removeprefix("statefulset/"))
            case ["delete", "pvc", name, "--wait=false"]:
                self.deleted_claims.append(name)
            case ["delete", "pvc", *names, "--ignore-not-found"]:
                assert not self.pods
                for name in names:
                    shutil.rmtree(self.engine.dir / "volumes" / name)
            case ["delete", "pod", name] if name in self.finished_pods:
                del self.finished_pods[name]
            case ["delete", "pod", name]:
                self.delete_pod(name)
            case _:
                raise AssertionError("unknown command: %s" % words)
        return None
