"""Starts etcd for tests and benchmarks. The environment variable ETCD names its program, by default
`etcd`; tests are skipped if there is none."""

import http.client
import json
import os
import subprocess

from harness import LOG_TAIL_BYTES, require_program


def etcd_path():
    return require_program(os.environ.get("ETCD", "etcd"))


class EtcdProcess:
    """One member of etcd. Unless `launch` is told of others, it is a cluster by itself."""

    def __init__(self, name, url, peer_url, data_dir, log_path):
        self.name, self.url, self.peer_url = name, url, peer_url
        self.data_dir, self.log_path = data_dir, log_path
        self.tls = None  # the ssl.SSLContext of its clients
        self.process = None

    def launch(self, *flags, members=(), launcher=(), env=None):
        """Does not wait until it serves. No variable of the caller's environment configures it."""
        cluster = ",".join("%s=%s" % (one.name, one.peer_url) for one in members or [self])
        with open(self.log_path, "ab") as log:
            self.process = subprocess.Popen(
                [*launcher, etcd_path(), "--name", self.name, "--data-dir", self.data_dir,
                 "--listen-client-urls", self.url, "--advertise-client-urls", self.url,
                 "--listen-peer-urls", self.peer_url, "--initial-advertise-peer-urls",
                 self.peer_url, "--initial-cluster", cluster, *flags],
                env={"PATH": os.environ["PATH"], **(env or {})},
                stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait()

    def request(self, path, timeout=None, **request):
        """The response of etcd's JSON gateway."""
        address = self.url.partition("//")[2]
        conn = (http.client.HTTPSConnection(address, timeout=timeout, context=self.tls)
                if self.tls else http.client.HTTPConnection(address, timeout=timeout))
        try:
            conn.request("POST", "/v3/" + path, json.dumps(request))
            return json.load(conn.getresponse())
        finally:
            conn.close()

    def ask(self, path, **request):
        """Like request, but {} if there is no response within two seconds."""
        try:
            return self.request(path, 2, **request)
        except (OSError, ValueError, http.client.HTTPException):
            return {}

    def serves(self):
        return "header" in self.ask("kv/range", key="AA==")

    def log_tail(self):
        with open(self.log_path, encoding="utf-8", errors="replace") as file:
            return "--- end of the log of etcd\n%s\n---" % file.read()[-LOG_TAIL_BYTES // 4:]
