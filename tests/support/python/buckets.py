"""What the tests of `varve backup to` share: the running command, and servers in place of S3."""

import base64
import contextlib
import datetime
import hashlib
import hmac
import html
import http.client
import http.server
import importlib.util
import json
import os
import pathlib
import random
import re
import shutil
import signal
import socket
import socketserver
import struct
import subprocess
import tempfile
import threading
import time
import unittest
import urllib.parse

import harness
from cluster import Node
from exit_status import ToolExit
from programs import run_varve, unless_given, varve_path
from tokens import write_private

AWS_KEYS = {"AWS_ACCESS_KEY_ID": "AKIDOFTHETEST", "AWS_SECRET_ACCESS_KEY": "secret/of+the-test"}
BUCKET_KEY = hashlib.sha256(b"of the test").hexdigest()
SECRETS = [*AWS_KEYS.values(), BUCKET_KEY]  # no output may have them
REGION = "us-east-1"  # the default, so a backup.env doesn't have to name it
HAS_BOTOCORE = importlib.util.find_spec("botocore") is not None
TOKEN_START = "1++/"  # Amazon's continuation tokens are base64, and most contain these characters


def format_utc(time_ms):
    """A Unix time in milliseconds, as RFC 3339 writes it."""
    moment = datetime.datetime.fromtimestamp(time_ms // 1000, datetime.timezone.utc)
    return moment.strftime("%Y-%m-%dT%H:%M:%S") + ".%03dZ" % (time_ms % 1000)


def url_of(*daemons):
    """The URLs of these daemons, separated by commas."""
    return ",".join(
        daemon.url if isinstance(daemon, Node) else "http://127.0.0.1:%d" % daemon.port
        for daemon in daemons
    )


def launcher_of(daemon):
    """The prefix of a command that is to reach this daemon."""
    return daemon.site.client_launcher if isinstance(daemon, Node) else []


def export(place, env=None):
    """{key: (value, time of change, expiry)} of a Daemon or a directory."""
    url = url_of(place) if isinstance(place, harness.Daemon) else str(place)
    done = run_varve(url, "export", env=env or {}, launcher=launcher_of(place))
    assert done.returncode == 0, done.stderr
    content = {}
    for item in map(json.loads, done.stdout.splitlines()[:-1]):
        key = (
            item["key"].encode()
            if "key" in item
            else base64.urlsafe_b64decode(item["key64"] + "==")
        )
        content[key] = (
            base64.b64decode(item["value"]),
            item["modified_at_ms"],
            item.get("expires_at_ms", item.get("expires_at", 0) * 1000),
        )
    return content


def pack_object(name, lines):
    """An object as FORMAT.md describes it. Its frame of zstd has uncompressed blocks."""
    plain = b"".join(
        json.dumps(line, separators=(",", ":")).encode() + b"\n"
        for line in [{"object": name}, *lines]
    )
    size = 128 << 10  # the most that a block may have
    blocks = [plain[at : at + size] for at in range(0, len(plain), size)]

    # RFC 8878: the magic number, the flags for one segment with a size of 4 bytes, and that size.
    # The header of a block has 3 bytes: its size, and in the lowest bit whether it is the last.
    return (
        b"\x28\xb5\x2f\xfd\xa0"
        + struct.pack("<I", len(plain))
        + b"".join(
            struct.pack("<I", len(block) << 3 | (number == len(blocks)))[:3] + block
            for number, block in enumerate(blocks, 1)
        )
    )


def forge_changes(folder, revisions, value=str, time_ms=None):
    """Adds an object of changes for each revision to a bucket with one history, as if a server had
    set the keys "last" and "kREVISION" to `value(revision)`. Returns the paths."""
    (history,) = [path.parent.name for path in folder.glob("*/changes")]
    time_ms, paths = time_ms or int(time.time() * 1000), []
    for revision in revisions:
        name = "%s/changes/%016d-%016d-%d.zst" % (history, revision - 1, revision, time_ms)
        put = {
            "op": "put",
            "value": value(revision),
            "encoding": "utf8",
            "revision": revision,
            "time_ms": time_ms,
        }
        paths.append(folder / name)
        paths[-1].write_bytes(
            pack_object(
                name, [put | {"key": "k%d" % revision, "more": True}, put | {"key": "last"}]
            )
        )
    return paths


def age_files(folder):
    """Makes the files of a bucket old enough to be pruned."""
    for path in [*pathlib.Path(folder).glob("files/*"), *pathlib.Path(folder).glob("tmp/*")]:
        os.utime(path, (1e9, 1e9))  # the year 2001


class BackupProcess:
    """A `varve backup to`, which can be killed and started again."""

    def __init__(self, url, bucket, args, env, launcher=()):
        self.command = [
            *launcher,
            varve_path(),
            "--url",
            url,
            "backup",
            "to",
            str(bucket),
            *unless_given("--interval=1s", args),
            "--keep=14d",  # the last value counts
            *args,
        ]
        self.env = harness.clean_env(env)
        self.output = tempfile.NamedTemporaryFile("ab")
        self.process = None
        self.log_start = 0  # where the output of the current process begins

    def start(self):
        self.log_start = len(self.log())
        self.process = subprocess.Popen(
            self.command,
            env=self.env,
            stdin=subprocess.DEVNULL,
            stdout=self.output,
            stderr=self.output,
        )
        return self

    def log(self):
        return pathlib.Path(self.output.name).read_text(encoding="utf-8")

    def has_opened_bucket(self):
        return "sending the changes after" in self.log()[self.log_start :]

    def until(self, holds):
        def holds_while_it_runs():
            assert self.process.poll() is None, "it has exited:\n" + self.log()
            return holds()

        return harness.until(holds_while_it_runs, self.log)

    def kill(self):
        self.process.kill()
        self.process.wait()

    def stop(self):
        self.process.send_signal(signal.SIGTERM)
        assert self.process.wait(harness.STOP_TIMEOUT_S) == 0, self.log()

    def remove(self):
        self.kill()
        log = self.log()
        self.output.close()
        assert not harness.SANITIZER_REPORT.search(log), log
        for text in SECRETS:
            assert text not in log, log


class BucketCase(unittest.TestCase):
    """`bucket` is the address, at first that of `folder`. `env` is for all commands."""

    maxDiff = 2000

    def setUp(self):
        directory = tempfile.TemporaryDirectory(prefix="varve-offsite-")
        self.addCleanup(directory.cleanup)
        self.dir = pathlib.Path(directory.name)
        self.bucket = self.folder = self.dir / "shop"
        self.env = {}
        self.key_args = []  # for all commands
        self.listed = None, []  # what poll_spans has last seen: the objects and their spans

    def add_backup_dir(self, daemon):
        """Gives a daemon a folder for backups, and removes it at the end."""
        self.addCleanup(daemon.remove)
        daemon.backup_dir = os.path.join(daemon.dir, "backups")
        os.mkdir(daemon.backup_dir)
        daemon.args += ["--backup-dir", daemon.backup_dir]
        return daemon

    def use_encryption(self):
        """Gives all later commands a key file."""
        write_private(self.dir / "key", "varve-backup-key-%s\n" % BUCKET_KEY)
        self.key_args = ["--key-file", str(self.dir / "key")]

    def start_clone(self, daemon):
        """Starts a second server on a snapshot of the disk of `daemon`, which is stopped or idle.
        The manifest is linked, because the store would recognize a copy by a new file there."""

        def copy(source, target):
            is_manifest = os.path.basename(source).startswith("manifest")
            (os.link if is_manifest else shutil.copy)(source, target)

        clone = self.add_backup_dir(harness.Daemon())
        if daemon.process.poll() is None:
            harness.pause(daemon.process)
        shutil.copytree(daemon.data_dir, clone.data_dir, copy_function=copy)
        clone.start()  # this replaces its manifest
        daemon.process.send_signal(signal.SIGCONT)
        return clone

    def start_backup(self, daemons, *args):
        """Starts `varve backup to` for these daemons, and returns its BackupProcess."""
        sender = BackupProcess(
            url_of(*daemons),
            self.bucket,
            [*args, *self.key_args],
            self.env,
            launcher_of(daemons[0]),
        ).start()
        self.addCleanup(sender.remove)
        return sender

    def spans(self):
        """The periods that the bucket can restore, as `varve backup ls` lists them."""
        done = run_varve(
            "http://127.0.0.1:1",
            "backup",
            "ls",
            str(self.bucket),
            "--json",
            *self.key_args,
            env=self.env,
        )
        return json.loads(done.stdout)["spans"] if done.stdout else []

    def poll_spans(self):
        """Like `spans`, but it starts the program again only when the objects have changed."""
        objects = self.bucket, self.object_sizes()
        if objects != self.listed[0] or not self.listed[1]:
            time.sleep(0.1)
            self.listed = objects, self.spans()
        return self.listed[1]

    def can_restore(self, revision):
        return any(
            span["first_revision"] <= revision <= span["last_revision"]
            for span in self.poll_spans()
        )

    def object_sizes(self):
        """{path: size} of the bases and changes in all buckets."""
        while True:
            with contextlib.suppress(FileNotFoundError):  # one is being pruned
                return {path: path.stat().st_size for path in self.dir.rglob("*.zst")}

    def tool_command(self, command, *args):
        return [
            os.path.join(os.path.dirname(varve_path()), "varve-tool"),
            command,
            str(self.bucket),
            *map(str, args),
            *self.key_args,
        ]

    def run_tool(self, command, *args, code=0):
        """Runs restore or drill on the bucket, and returns all that it prints."""
        done = subprocess.run(
            self.tool_command(command, *args),
            env=harness.clean_env(self.env),
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=300,
            check=False,
        )
        self.assertEqual(done.returncode, code, done.stdout)
        self.assertNotRegex(done.stdout, harness.SANITIZER_REPORT)
        for text in SECRETS:
            self.assertNotIn(text, done.stdout)
        return done.stdout

    def restored_content(self, *args):
        """The content of a store that is restored with these options."""
        with tempfile.TemporaryDirectory(dir=self.dir) as store:
            self.run_tool("restore", store, *args)
            return export(store)

    def assert_restore_fails(self, *args, code=ToolExit.DAMAGED):
        """The message of a restore that must fail, and leave nothing behind."""
        before = os.listdir(self.dir)
        message = self.run_tool("restore", self.dir / "refused", *args, code=code)
        self.assertEqual(os.listdir(self.dir), before)
        return message

    def restored_timelines(self):
        """The content of each timeline that a plain restore offers, as {its name: content}."""
        return {
            line: self.restored_content("--history", line)
            for line in re.findall(
                r"the timeline (\S+)", self.assert_restore_fails(code=ToolExit.USAGE)
            )
        }

    def versions(self, key, *args, code=0):
        """The rows of `varve backup versions`, with their values as bytes."""
        done = run_varve(
            "http://127.0.0.1:1",
            "backup",
            "versions",
            str(self.bucket),
            "--json",
            "--key64",
            *map(str, args),
            *self.key_args,
            "--",
            harness.url64(key),
            env=self.env,
        )
        self.assertEqual(done.returncode, code, done.stderr)
        return [
            row | {"value": base64.b64decode(row["value"]) if "value" in row else None}
            for row in map(json.loads, done.stdout.splitlines())
        ]

    def undo_into(self, daemon, *args, code=0):
        """Runs `varve backup undo` from the bucket, and returns what it says."""
        done = run_varve(
            url_of(daemon),
            "backup",
            "undo",
            str(self.bucket),
            "--yes",
            *self.key_args,
            *map(str, args),
            env=self.env,
            launcher=launcher_of(daemon),
        )
        self.assertEqual(done.returncode, code, done.stderr)
        return done.stderr.decode()

    def serve_as_s3(self, server):
        """Runs a server until the test ends, and makes it the endpoint of S3."""
        threading.Thread(target=server.serve_forever, args=(0.05,)).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        self.bucket = "s3://bucket/shop"
        self.env |= {
            **AWS_KEYS,
            "AWS_REGION": REGION,
            "AWS_ENDPOINT_URL": "http://127.0.0.1:%d" % server.server_address[1],
        }
        return server

    def start_s3(self, program):
        """Runs "minio" or "rclone" as the endpoint of S3. Returns the BadLink in front of it."""
        port = harness.free_port()
        self.folder = self.dir / "s3/bucket/shop"
        self.folder.parent.mkdir(parents=True)
        if program == "minio":
            args = ["server", "--address=127.0.0.1:%d" % port, "--certs-dir", self.dir / "certs"]
        else:
            args = [
                "serve",
                "s3",
                "--addr=127.0.0.1:%d" % port,
                "--auth-key",
                ",".join(AWS_KEYS.values()),
            ]
            (self.folder / "0").mkdir(parents=True)
            for number in range(1001):  # so varve's objects are on the second page of a listing
                (self.folder / "0" / ("other %d" % number)).touch()
        env = dict(
            zip(("MINIO_ROOT_USER", "MINIO_ROOT_PASSWORD"), AWS_KEYS.values()),
            MINIO_BROWSER="off",
            MINIO_UPDATE="off",
        )
        server = subprocess.Popen(
            [program, *args, "--quiet", self.dir / "s3"],
            env=harness.clean_env(env),
            stderr=subprocess.DEVNULL,
        )
        self.addCleanup(server.wait)
        self.addCleanup(server.kill)

        def listens():
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", port)) == 0

        harness.until(listens)
        return self.serve_as_s3(BadLink(port))


class ServerCase(BucketCase):
    """A BucketCase with one running daemon."""

    def setUp(self):
        super().setUp()
        self.daemon = self.add_backup_dir(harness.Daemon()).start()

    def put(self, key, value=b"v", daemon=None):
        """Returns the revision."""
        answer = (daemon or self.daemon).request("PUT", "/raw/" + key, value)
        self.assertLess(answer.status, 300, answer)
        return int(answer.header("X-Varve-Revision"))

    def put_and_flush(self, key):
        """Puts a random value of 100 kB, and flushes it to a table. Returns the revision."""
        revision = self.put(key, random.randbytes(100000))
        self.daemon.request("POST", "/admin/flush?wait=true")
        return revision

    def objects(self, kind):
        """The paths of the bucket's objects of one kind: "base", "changes" or "files"."""
        return sorted(self.folder.glob("files/*" if kind == "files" else "*/%s/*" % kind))

    def leave_no_commit_to_compare(self):
        """Empties the only object of changes, as if the server had no longer had its last commit
        when the backup began. The next write then begins a gap."""
        (beginning,) = self.objects("changes")
        beginning.write_bytes(pack_object(str(beginning.relative_to(self.folder)), []))

    def back_up_until(self, revision, *args, daemons=None):
        """Starts a backup, and waits until the bucket can restore this revision. Returns the
        BackupProcess, which is still running."""
        sender = self.start_backup(daemons or [self.daemon], *args)
        sender.until(lambda: self.can_restore(revision))
        return sender

    def put_and_wait_for_backup(self, sender, key, daemon=None):
        """Waits until an object of changes ends with this write. Returns the revision."""
        before = set(self.objects("changes"))
        revision = self.put(key, daemon=daemon)
        sender.until(lambda: set(self.folder.glob("*/changes/*-%016d-*" % revision)) - before)
        return revision

    def wait_until_backup_is_fresh(self, sender, daemon=None):
        """Waits until the metric covers all that was written."""
        now = time.time()
        sender.until(lambda: self.reported_backup_time(daemon) > now)

    def serve_with_lifecycle(self):
        """Serves the folder as S3, behind a Lifecycle. Returns the latter."""
        return self.serve_as_s3(Lifecycle(self.serve_as_s3(FolderAsS3(self.dir)).server_port))

    def back_up_new_base(self):
        """Runs the command until it has added a base and the changes up to it."""
        count = len(self.objects("base"))
        sender = self.start_backup([self.daemon], "--every=1s")
        sender.until(lambda: "sending the changes" in sender.log())
        revision = self.put("base")
        sender.until(
            lambda: (
                len(self.objects("base")) > count
                and any(
                    int(path.name.split("-")[1]) >= revision for path in self.objects("changes")
                )
            )
        )
        sender.stop()
        return sender

    def reported_backup_time(self, daemon=None):
        """The figure `offsite_backup_at` of the daemon's /stats."""
        daemon = daemon or self.daemon
        token = daemon.token if isinstance(daemon, Node) else "ops"
        answer = daemon.request("GET", "/stats", None, [("Authorization", "Bearer " + token)])
        return answer.json()["server"]["offsite_backup_at"]

    def is_reported_failing(self):
        return b"\nvarve_offsite_backup_failing 1\n" in self.daemon.request("GET", "/metrics").body


def s3_error(status, code):
    """The status and the body of an error response."""
    return status, b'<?xml version="1.0"?>\n<Error><Code>%s</Code></Error>' % code.encode()


class FolderAsS3(http.server.ThreadingHTTPServer):
    """Serves `root` as the bucket `bucket`, in pages of `page_size` objects. Like Amazon, it checks
    each request's signature and digests, and encodes the keys of a listing only on request.
    `hook(method, key)` may return a status to respond with, or a status and a body."""

    request_queue_size = 64  # a restore opens many connections at once

    def __init__(self, root, address="127.0.0.1", bucket="bucket"):
        super().__init__((address, 0), S3Handler)
        self.root, self.bucket, self.page_size = root, bucket, 3
        self.hook = lambda method, key: None
        self.change_page = lambda text: text  # may falsify the XML of a listing
        self.knows_start_after = True  # some servers ignore that parameter
        self.start_after_error = None  # and some reject it, with this status and body
        self.knows_encoding_type = True  # and some this one
        self.unencoded = "/"  # what it keeps in an encoded key; some servers keep nothing
        self.cuts = {}  # {key: how many of the next responses lose their last byte}

    def handle_error(self, request, client_address):
        """Clients are killed in the middle of requests."""

    def key_as_xml(self, key, query):
        if self.knows_encoding_type and query.get("encoding-type") == "url":
            return urllib.parse.quote_plus(key, safe=self.unencoded)
        # Amazon also writes control characters this way, although XML 1.0 forbids them.
        return re.sub("[\0-\x1f<&]", lambda found: "&#%d;" % ord(found[0]), key)

    def list_objects(self, query):
        """The status and the body of a response to ListObjectsV2."""
        if "start-after" in query and self.start_after_error:
            return self.start_after_error
        after = query.get("start-after", "") if self.knows_start_after else ""
        if "continuation-token" in query:
            if not query["continuation-token"].startswith(TOKEN_START):
                return s3_error(400, "InvalidArgument")
            after = base64.b64decode(query["continuation-token"].removeprefix(TOKEN_START)).decode()
        keys = sorted(
            str(path.relative_to(self.root)) for path in self.root.rglob("*") if path.is_file()
        )
        keys = [key for key in keys if key.startswith(query["prefix"]) and key > after]
        is_truncated, keys = len(keys) > self.page_size, keys[: self.page_size]
        text = "<ListBucketResult><IsTruncated>%s</IsTruncated>" % str(is_truncated).lower()
        if is_truncated:
            token = TOKEN_START + base64.b64encode(keys[-1].encode()).decode()
            text += "<NextContinuationToken>%s</NextContinuationToken>" % token
        for key in keys:
            info = (self.root / key).stat()
            text += (
                "<Contents><Key>%s</Key><LastModified>%s</LastModified><Size>%d</Size></Contents>"
                % (self.key_as_xml(key, query), format_utc(int(info.st_mtime * 1000)), info.st_size)
            )
        # XML may write any character as an entity, in names and in tokens.
        text = text.replace("-", "&#45;").replace("=", "&#61;")
        return 200, self.change_page(text + "</ListBucketResult>").encode()


def backup_variables(server, address):
    """The text of a backup.env for the folder "shop" of a FolderAsS3, which has this address."""
    variables = AWS_KEYS | {
        "BACKUP_TO": "s3://%s/shop" % server.bucket,
        "AWS_ENDPOINT_URL": "http://%s:%d" % (address, server.server_port),
    }
    return "".join("%s=%s\n" % pair for pair in variables.items())


NO_SUCH_KEY = b"<Error><Code>NoSuchKey</Code></Error>"
WEB_PAGE = b"<html>%s</html>" % (b"Under maintenance. " * 1000)


class S3Handler(http.server.BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def act(self, key, query, body):
        path = self.server.root / key
        if not key:
            return self.server.list_objects(query)
        if self.command == "PUT":
            path.parent.mkdir(parents=True, exist_ok=True)
            temporary = self.server.root / ("upload-%x" % random.getrandbits(64))
            temporary.write_bytes(body)
            temporary.rename(path)
            return 200, b""
        if self.command == "DELETE":
            path.unlink(missing_ok=True)
            return 204, b""
        return (200, path.read_bytes()) if path.exists() else (404, NO_SUCH_KEY)

    def signed_headers(self):
        """The sorted fields that the signature must cover: those that it names, the host, and all
        of Amazon's own. A field that is sent twice counts with both values."""
        named = re.search("SignedHeaders=([^,]*)", self.headers["Authorization"])[1].split(";")
        own = [name.lower() for name in self.headers if name.lower().startswith("x-amz-")]
        names = sorted({"host", *named, *own})
        return {name: ",".join(self.headers.get_all(name, [])) for name in names}

    def canonical_target(self):
        """The path and the query as S3 signs them: decoded, encoded again, and sorted."""
        target = urllib.parse.urlsplit(self.path)
        pairs = sorted(urllib.parse.parse_qsl(target.query, keep_blank_values=True))
        return target.path, urllib.parse.urlencode(pairs, quote_via=urllib.parse.quote)

    def expected_authorization(self):
        """Signature Version 4 of this request, with AWS_KEYS."""
        key_id, secret = AWS_KEYS.values()
        fields, date = self.signed_headers(), self.headers["x-amz-date"]
        names, scope = ";".join(fields), "%s/%s/s3/aws4_request" % (date[:8], REGION)
        lines = "".join("%s:%s\n" % field for field in fields.items())
        request = (
            self.command,
            *self.canonical_target(),
            lines,
            names,
            fields["x-amz-content-sha256"],
        )
        digest = hashlib.sha256("\n".join(request).encode()).hexdigest()
        key = b"AWS4" + secret.encode()
        for text in (*scope.split("/"), f"AWS4-HMAC-SHA256\n{date}\n{scope}\n{digest}"):
            key = hmac.digest(key, text.encode(), "sha256")
        return (
            f"AWS4-HMAC-SHA256 Credential={key_id}/{scope}, SignedHeaders={names}, "
            f"Signature={key.hex()}"
        )

    def signature_by_botocore(self):
        """A second opinion, from AWS's own library."""
        auth, awsrequest, credentials = (
            importlib.import_module("botocore." + name)
            for name in ("auth", "awsrequest", "credentials")
        )
        url = "http://%s%s?%s" % (self.headers["Host"], *self.canonical_target())
        request = awsrequest.AWSRequest(self.command, url, self.signed_headers())
        request.context["timestamp"] = self.headers["x-amz-date"]
        keys = credentials.Credentials(*AWS_KEYS.values())
        signer = auth.S3SigV4Auth(keys, "s3", REGION)
        text = signer.string_to_sign(request, signer.canonical_request(request))
        return signer.signature(text, request)

    def rejection(self, body):
        """The error response if the request's signature or a digest is wrong, or else None."""
        given = self.headers["Authorization"]
        if given != self.expected_authorization():
            return s3_error(403, "SignatureDoesNotMatch")
        if HAS_BOTOCORE and not given.endswith(self.signature_by_botocore()):
            return s3_error(403, "SignatureDoesNotMatch")
        if self.headers["x-amz-content-sha256"] != hashlib.sha256(body).hexdigest():
            return s3_error(400, "XAmzContentSHA256Mismatch")
        md5 = self.headers["Content-MD5"]
        if md5 is not None and base64.b64decode(md5) != hashlib.md5(body).digest():
            return s3_error(400, "BadDigest")
        return None

    def do_GET(self):
        target = urllib.parse.urlsplit(self.path)
        key = target.path.removeprefix("/" + self.server.bucket).lstrip("/")
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        status = self.rejection(body) or self.server.hook(self.command, key)
        if status is None:
            status, body = self.act(key, dict(urllib.parse.parse_qsl(target.query)), body)
        elif isinstance(status, tuple):
            status, body = status
        else:  # like S3, it repeats parts of the request
            body = (
                "<Error><Code>Refused</Code><Message>%s</Message></Error>"
                % self.headers["Authorization"]
            ).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        if body == WEB_PAGE:
            self.send_header("Content-Type", "text/html; charset=utf-8")
        self.end_headers()
        if self.server.cuts.get(key):
            self.server.cuts[key] -= 1
            body = body[:-1]
        self.wfile.write(body)

    do_PUT = do_DELETE = do_GET


class Lifecycle(http.server.ThreadingHTTPServer):
    """Stands before an S3 server, and lets the objects in `archived` and `expired` look as a
    lifecycle rule leaves them, until they are put again. Keys begin with the prefix."""

    request_queue_size = FolderAsS3.request_queue_size

    def __init__(self, port):
        super().__init__(("127.0.0.1", 0), LifecycleHandler)
        self.port, self.keys, self.archived, self.expired = port, [], set(), set()
        self.is_retrieved = False  # archived objects can be read, as after restore-object
        self.token = None  # if set, any other session token has expired

    def handle_error(self, request, client_address):
        """Clients are killed in the middle of requests."""

    def change_entry(self, entry):
        key = html.unescape(re.search("<Key>(.*)</Key>", entry[0])[1])
        if key in self.expired:
            return ""
        name = "GLACIER" if key in self.archived else "GLACIER_IR"  # the second can be read
        return re.sub("<StorageClass>.*</StorageClass>", "", entry[0]).replace(
            "</Key>", "</Key><StorageClass>%s</StorageClass>" % name
        )


class LifecycleHandler(http.server.BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def act(self, key, body):
        rule = self.server
        if rule.token not in (None, self.headers["x-amz-security-token"]):
            return 400, b"<Error><Code>ExpiredToken</Code></Error>"
        if self.command == "GET" and key in rule.expired:
            return 404, NO_SUCH_KEY
        if self.command == "GET" and key in rule.archived and not rule.is_retrieved:
            return 403, b"<Error><Code>InvalidObjectState</Code></Error>"

        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", rule.port)) as far:
            far.request(self.command, self.path, body or None, dict(self.headers))
            response = far.getresponse()
            body = response.read()
        if self.command == "PUT" and response.status == 200:
            rule.keys.append(key)
            rule.archived.discard(key)
            rule.expired.discard(key)
        if not key:
            body = re.sub("(?s)<Contents>.*?</Contents>", rule.change_entry, body.decode()).encode()
        return response.status, body

    def do_GET(self):
        key = urllib.parse.urlsplit(self.path).path.removeprefix("/bucket").lstrip("/")
        status, body = self.act(key, self.rfile.read(int(self.headers.get("Content-Length", 0))))
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_PUT = do_DELETE = do_GET


class BadLink(socketserver.ThreadingTCPServer):
    """Passes bytes on to a port. While `is_bad`, it delays them, cuts connections and sends 503."""

    daemon_threads = True
    request_queue_size = FolderAsS3.request_queue_size

    def __init__(self, port):
        super().__init__(("127.0.0.1", 0), LinkHandler)
        self.port, self.is_bad = port, False

    def handle_error(self, request, client_address):
        """Either side may close at any time."""


class LinkHandler(socketserver.BaseRequestHandler):
    def copy(self, source, sink):
        try:
            while data := source.recv(1 << 16):
                # 10 % of the requests get a 503, up to 15 % of the pieces are cut short, and a
                # further 35 % are delayed.
                luck = random.random() if self.server.is_bad else 1
                if luck < 0.1 and data.startswith((b"GET /", b"PUT /", b"DELETE /")):
                    source.sendall(b"HTTP/1.1 503 Slow Down\r\nContent-Length: 0\r\n\r\n")
                    break
                if luck < 0.15:
                    sink.sendall(data[: len(data) // 2])
                    break
                time.sleep(luck / 2 if luck < 0.5 else 0)
                sink.sendall(data)
        except OSError:
            pass
        for end in (source, sink):
            try:
                end.shutdown(socket.SHUT_RDWR)
            except OSError:
                pass

    def handle(self):
        with socket.create_connection(("127.0.0.1", self.server.port)) as far:
            back = threading.Thread(target=self.copy, args=(far, self.request), daemon=True)
            back.start()
            self.copy(self.request, far)
            back.join()
