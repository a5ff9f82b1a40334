"""The work of kubernetes.sh. Its arguments are a kubeconfig, the image, and an empty folder."""

import contextlib
import itertools
import json
import os
import pathlib
import re
import secrets
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time

from buckets import FolderAsS3, backup_variables
from documents import container_backup_options, container_commands
from harness import TOP, make_certificate
from tokens import token_lines

PODS = ("varve-0", "varve-1", "varve-2")
STEP_TIMEOUT_S = 600
# An election takes up to a second. The rest is for a writer that has sent a request to a pod that
# is gone. A lost quorum lasts until the cached names expire, which takes up to 30 s.
PAUSE_MAX_S = 5
WRITERS = 2
# Prints each key whose write has been acknowledged. Each write has a new connection to the Service.
WRITER = """
i=0
until [ -e /tmp/stop ]; do
    i=$((i + 1))
    varve --timeout=2s put "$0/$i" x >/dev/null 2>&1 && echo "$0/$i"
    sleep 0.2
done
"""
CLIENT_ENV = {
    "VARVE_URL": "https://varve:7070",
    "VARVE_CACERT": "/tmp/ca.pem",
    "VARVE_CLIENT_TOKEN_FILE": "/tmp/admin.token",
}


def say(text):
    print(time.strftime("%T"), text, file=sys.stderr, flush=True)


def attempt(*arguments, text=None):
    """Runs kubectl with `text` as its input, and returns the CompletedProcess."""
    return subprocess.run(
        ["kubectl", *arguments],
        input=text or "",
        capture_output=True,
        text=True,
        timeout=STEP_TIMEOUT_S,
        check=False,
    )


def kubectl(*arguments, text=None):
    """Like attempt, but the command must succeed. Returns its output."""
    done = attempt(*arguments, text=text)
    assert done.returncode == 0, "kubectl %s: %s" % (" ".join(arguments), done.stderr)
    return done.stdout


def in_pod(pod, *command):
    return kubectl("exec", pod, "--", *command)


def until(holds, what):
    deadline = time.monotonic() + STEP_TIMEOUT_S
    while not holds():
        assert time.monotonic() < deadline, "not within %d s: %s" % (STEP_TIMEOUT_S, what)
        time.sleep(1)


def run_command(script):
    """Runs a command of the guide, and returns the CompletedProcess."""
    # timeout also ends the commands that the shell has started.
    command = ["timeout", str(STEP_TIMEOUT_S), "sh", "-xc", script]
    return subprocess.run(
        command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True, check=False
    )


def follow_guide(heading):
    """Runs the commands of this section of containers.md, each of which must succeed. In between,
    it puts the new token into backup.env, and waits for the first base backup."""
    for script in container_commands(heading):
        if " drill" in script:
            until(lambda script=script: run_command(script).returncode == 0, "the drill passes")
            continue
        done = run_command(script)
        assert done.returncode == 0, done.stdout
        if "token create" in script:
            with open("secrets/backup.env", "a", encoding="ascii") as file:
                file.write("VARVE_CLIENT_TOKEN=" + done.stdout)


@contextlib.contextmanager
def own_namespace(given_config, config):
    """Makes a new namespace the default of every kubectl, in a copy of the given configuration."""
    config.touch(mode=0o600)
    config.write_text(
        kubectl("--kubeconfig", given_config, "config", "view", "--minify", "--flatten")
    )
    os.environ["KUBECONFIG"] = str(config)
    name = "varve-test-" + secrets.token_hex(4)
    kubectl("config", "set-context", "--current", "--namespace", name)
    kubectl("create", "namespace", name)
    try:
        yield
    except BaseException:
        say(attempt("get", "pods,pvc").stdout)
        say(attempt("logs", "-l", "app", "--prefix", "--tail=30").stdout)
        raise
    finally:
        kubectl("delete", "namespace", name)


def enter_copy_of_manifests(folder, image):
    """Makes the two edits that the guide and the files ask for: the image, and a single machine."""
    shutil.copytree(
        TOP / "config/containers/kubernetes", folder, ignore=shutil.ignore_patterns("secrets")
    )
    os.chdir(folder)
    for path in folder.glob("*.yaml"):
        text = path.read_text().replace("image: varve\n", "image: %s\n" % image)
        path.write_text(re.sub(r"(?ms)^ +affinity:.*?(?=^ +containers:)", "", text))


def start_client(image):
    """Starts the pod in which all clients run."""
    until(lambda: attempt("get", "serviceaccount", "default").returncode == 0, "pods may start")
    variables = ["--env=%s=%s" % pair for pair in CLIENT_ENV.items()]
    options = ["--image", image, "--image-pull-policy=IfNotPresent", *variables]

    # Without a request, it gets next to no processor time on a busy machine.
    container = {"name": "client", "resources": {"requests": {"cpu": "400m"}}}
    overrides = json.dumps({"spec": {"containers": [container]}})
    options += ["--override-type=strategic", "--overrides", overrides]
    kubectl("run", "client", *options, "--command", "--", "sleep", "infinity")
    kubectl("wait", "--for=condition=Ready", "pod/client", "--timeout=%ds" % STEP_TIMEOUT_S)


def give_client(name, text):
    script = "umask 077 && cat >/tmp/" + name
    kubectl("exec", "-i", "client", "--", "sh", "-c", script, text=text)


class Writers:
    """Remembers all acknowledged keys, and the longest pause of each step."""

    def __init__(self):
        self.keys, self.times, self.pauses = set(), [], {}

    def _write(self, prefix):
        command = ["kubectl", "exec", "client", "--", "sh", "-c", WRITER, prefix]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
            for line in process.stdout:
                self.keys.add(line.strip())
                self.times.append(time.monotonic())

    def _await_write(self):
        count = len(self.times)
        until(lambda: len(self.times) > count, "a write is acknowledged")

    @contextlib.contextmanager
    def during(self, step):
        """Writes while the step runs. Then checks the pauses, and the keys on each node."""
        say(step)
        self.times = []
        in_pod("client", "rm", "-f", "/tmp/stop")
        prefixes = ["w/%d/%d" % (len(self.pauses), number) for number in range(WRITERS)]
        threads = [
            threading.Thread(target=self._write, args=[one], daemon=True) for one in prefixes
        ]
        for thread in threads:
            thread.start()
        self._await_write()

        yield

        self._await_write()
        in_pod("client", "touch", "/tmp/stop")
        for thread in threads:
            thread.join()
        pause = max(later - earlier for earlier, later in itertools.pairwise(sorted(self.times)))
        self.pauses[step] = pause
        say("%s: %d writes, and a longest pause of %.1f s" % (step, len(self.times), pause))
        assert pause <= PAUSE_MAX_S, "writes have stopped for too long"
        self.assert_nothing_is_lost()

    def assert_nothing_is_lost(self):
        for pod in PODS:
            lost = self.keys - set(in_pod(pod, "varve", "ls", "w/").split())
            assert not lost, "%s lacks %s" % (pod, sorted(lost))


def identities(*pods):
    """What changes if one of these pods is replaced, or its container is restarted."""
    fields = "{.metadata.uid} {.status.containerStatuses[0].restartCount}"
    return [kubectl("get", "pod", pod, "-o", "jsonpath=" + fields) for pod in pods]


def publish_files(name):
    """Puts the certificate `name` into the Secret, and a token file whose only token is `name`."""
    files = {
        "tls.crt": pathlib.Path(name + ".pem").read_text(),
        "tls.key": pathlib.Path(name + ".key").read_text(),
        "ca.crt": pathlib.Path("ca.pem").read_text(),
        "tokens": token_lines({name: ("read", name)}),
    }
    kubectl("patch", "secret", "varve", "-p", json.dumps({"stringData": files}))


def configure_own_files():
    """From their next start, the pods use the certificate and the token file called "first"."""
    hosts = ["varve", "localhost", *(pod + ".varve-nodes" for pod in PODS)]
    for name in ("first", "second"):
        certificate = pathlib.Path(make_certificate(".", name, hosts)[0]).read_text()
        give_client(name + ".pem", certificate)
        give_client(name + ".token", name)
        with open("ca.pem", "a", encoding="ascii") as file:
            file.write(certificate)
    give_client("ca.pem", pathlib.Path("ca.pem").read_text())
    publish_files("first")

    files = {"TLS_CERT": "tls.crt", "TLS_KEY": "tls.key", "PEER_CA": "ca.crt", "TOKEN": "tokens"}
    data = {"VARVE_%s_FILE" % kind: "/run/secrets/varve/" + name for kind, name in files.items()}
    kubectl("patch", "configmap", "varve", "-p", json.dumps({"data": data}))


def serves(pod, certificate, token):
    """Whether the pod shows this certificate, and accepts this token."""
    options = ["--url", "https://%s.varve-nodes:7070" % pod, "--timeout=5s"]
    options += ["--cacert", "/tmp/%s.pem" % certificate, "--token-file", "/tmp/%s.token" % token]
    return attempt("exec", "client", "--", "varve", *options, "count").returncode == 0


def evict_in_turn():
    """Evicts each pod as soon as the disruption budget allows, as a drain of each machine would."""
    namespace = kubectl("config", "view", "--minify", "-o", "jsonpath={..namespace}")
    for pod in PODS:
        path = "/api/v1/namespaces/%s/pods/%s/eviction" % (namespace, pod)
        body = json.dumps(
            {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        )
        old = identities(pod)[0].split()[0]

        def is_evicted(path=path, body=body):
            return attempt("create", "--raw", path, "-f", "-", text=body).returncode == 0

        def is_replaced(pod=pod, old=old):
            return attempt("get", "pod", pod, "-o", "jsonpath={.metadata.uid}").stdout not in (
                "",
                old,
            )

        until(is_evicted, "the budget allows the eviction of " + pod)
        until(is_replaced, pod + " is replaced")
    kubectl("wait", "--for=condition=Ready", "pod", *PODS, "--timeout=%ds" % STEP_TIMEOUT_S)


def recover_first_pod():
    """It must get a new store and keep its backups, while the other pods stay as they are."""
    in_pod("varve-0", "touch", "/data/old", "/backups/kept")
    others = identities(*PODS[1:])

    follow_guide("Recover one pod")

    in_pod("varve-0", "test", "!", "-e", "/data/old", "-a", "-e", "/backups/kept")
    assert identities(*PODS[1:]) == others, "the recovery has restarted another pod"


def renew_files():
    """Each pod must take up the certificate and the token file "second" without a restart."""
    before = identities(*PODS)
    for pod in PODS:
        until(lambda pod=pod: serves(pod, "first", token="first"), pod + " has the first files")

    publish_files("second")

    for pod in PODS:
        until(lambda pod=pod: serves(pod, "second", token="second"), pod + " has the new files")
        assert not serves(pod, "second", token="first"), "the revoked token works at " + pod
    assert identities(*PODS) == before, "a pod has restarted"


def start_bucket(folder):
    """Serves the folder as S3, at the address by which the cluster's machines know this one."""
    machine = kubectl("get", "pod", "client", "-o", "jsonpath={.status.hostIP}")
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        probe.connect((machine, 9))  # sends nothing, but chooses the route
        address = probe.getsockname()[0]
    folder.mkdir()
    server = FolderAsS3(folder, address, bucket="my-bucket")
    threading.Thread(target=server.serve_forever, daemon=True).start()
    settings = backup_variables(server, address) + container_backup_options()
    pathlib.Path("secrets/backup.env").write_text(settings)


def await_complete_backup():
    """A restore has only what the backup has sent, which takes up to its --interval."""
    ending = ", %s keys" % in_pod("varve-0", "varve", "count").strip()
    drill = container_commands("Back up the cluster")[-1]
    until(lambda: ending in run_command(drill).stdout, "the bucket has all keys")


def copy_single_backup():
    """A backup of one pod can be copied out, and is usable when it is copied into another."""
    in_pod("varve-1", "varve", "backup", "create", "monday")
    kubectl("cp", "varve-1:/backups/monday", "monday")
    kubectl("cp", "monday", "varve-0:/backups")
    in_pod("varve-0", "varve-tool", "drill", "/backups/monday")


def run_steps(image, work):
    """Returns the Writers."""
    enter_copy_of_manifests(work / "manifests", image)
    start_client(image)
    os.mkdir("secrets", 0o700)
    os.mkdir("secrets/backup")
    pathlib.Path("secrets/varve").write_text(in_pod("client", "varve-tool", "cluster", "secret"))
    follow_guide("Run three nodes in Kubernetes")
    give_client("admin.token", in_pod("varve-0", "varve-tool", "cluster", "token"))
    configure_own_files()

    writers = Writers()
    with writers.during("rolling restart"):
        follow_guide("Restart or upgrade the pods")
    with writers.during("evictions"):
        evict_in_turn()
    with writers.during("recovery"):
        recover_first_pod()
    with writers.during("renewal"):
        renew_files()
    with writers.during("backup"):
        start_bucket(work / "bucket")
        follow_guide("Back up the cluster")
        copy_single_backup()

    await_complete_backup()
    follow_guide("Restore the cluster")
    in_pod("varve-0", "test", "-d", "/data/store.old-1")  # so the keys are those of the bucket
    with writers.during("after the restore"):
        until(
            lambda: len(list(work.glob("bucket/shop/*/base"))) == 2,
            "the backup continues with the new cluster",
        )
    return writers


def main(given_config, image, folder):
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))  # so that the namespace goes
    work = pathlib.Path(folder)
    with own_namespace(given_config, work / "kubeconfig"):
        writers = run_steps(image, work)
    pauses = ", ".join("%s %.1f s" % pair for pair in writers.pauses.items())
    print("none of %d writes is lost; longest pauses: %s" % (len(writers.keys), pauses))


if __name__ == "__main__":
    main(*sys.argv[1:])
