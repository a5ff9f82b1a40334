"""varve backup key, and --key-file. The harness looks for the key in all output."""

import base64
import hashlib
import os
import pathlib
import random

from buckets import BUCKET_KEY, ServerCase, export, url_of
from exit_status import ToolExit
from programs import run_varve
from tokens import write_private

ZSTD_MAGIC = b"\x28\xb5\x2f\xfd"


class Encryption(ServerCase):
    def contents(self):
        return {path: path.read_bytes() for path in self.folder.rglob("*") if path.is_file()}

    def fill(self):
        sender = self.back_up_until(self.put_and_flush("a"))
        for key in "bc":
            self.put_and_wait_for_backup(sender, key)
        sender.stop()

    def test_no_key_and_no_value_can_be_found(self):
        source = random.Random(1)
        key, value = source.randbytes(12).hex(), source.randbytes(48)
        self.put(key, value)
        self.put_and_flush("a")
        table, = pathlib.Path(self.daemon.data_dir).glob("*.sst")
        signs = [key.encode(), value, ZSTD_MAGIC, b"manifest-",
                 hashlib.sha256(table.read_bytes()).hexdigest().encode()]

        def found():
            sender = self.back_up_until(self.put(key, value))
            self.put_and_wait_for_backup(sender, key)
            for name in ("cmdline", "environ"):
                self.assertNotIn(BUCKET_KEY.encode(),
                                 pathlib.Path("/proc", str(sender.process.pid), name).read_bytes())
            sender.stop()
            self.assertEqual(self.restored_content(), export(self.daemon))
            everything = b"".join(bytes(path) + data for path, data in self.contents().items())
            return [sign for sign in signs if sign in everything]

        self.assertEqual(found(), signs)  # a plain bucket shows that the search works
        signs += [base64.b64encode(value), BUCKET_KEY[:32].encode(), bytes.fromhex(BUCKET_KEY)]
        self.bucket = self.folder = self.dir / "encrypted"
        self.use_encryption()
        self.assertEqual(found(), [])
        self.assertNotIn(BUCKET_KEY, self.daemon.log())
        salts = [data[-48:-16] for data in self.contents().values() if data]
        self.assertEqual(len(set(salts)), len(salts))

    def test_an_altered_swapped_or_cut_object_is_never_restored(self):
        self.use_encryption()
        self.fill()
        table = max(self.objects("files"), key=os.path.getsize)
        middle, newest = self.objects("changes")[-2:]
        for path, intact in ((table, b"bc"), (middle, b"ac"), (self.objects("base")[0], None)):
            whole = path.read_bytes()
            altered = [whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1:]
                       for at in (len(whole) - back for back in (1, 20, 60))]  # tag, salt, text
            for content in (b"", whole[:47], whole[:-1], whole + b"x", newest.read_bytes(),
                            *altered):
                path.write_bytes(content)
                self.assertIn(path.name[:17], self.assert_restore_fails())
            if intact:
                self.run_tool("restore", self.dir / path.name, "--salvage", code=ToolExit.DAMAGED)
                self.assertEqual(b"".join(export(self.dir / path.name)), intact)
            path.write_bytes(whole)

        # Each base has its own CURRENT, of the same size. Only the name tells them apart.
        self.back_up_new_base()
        size = min(map(os.path.getsize, self.objects("files")))
        twins = [path for path in self.objects("files") if path.stat().st_size == size]
        for path, content in zip(twins[1:] + twins[:1], [twin.read_bytes() for twin in twins]):
            path.write_bytes(content)
        self.assertIn("altered or renamed", self.assert_restore_fails())

    def assert_all_refuse(self, key_args, expected):
        self.key_args, before = key_args, self.contents()
        self.assertIn(expected, self.assert_restore_fails("--salvage", code=ToolExit.OTHER_FAILURE))
        self.assertIn(expected, self.run_tool("drill", code=ToolExit.OTHER_FAILURE))
        for name, *args in (["to"], ["ls"], ["undo", "a", "--until=1", "--yes"],
                            ["versions", "a"]):
            done = run_varve(url_of(self.daemon), "backup", name, self.bucket, *args, *key_args)
            self.assertEqual(done.returncode, 4, done.stderr)
            self.assertIn(expected, done.stderr.decode())
        self.assertEqual(self.contents(), before)

    def test_a_wrong_or_missing_key_is_refused(self):
        self.use_encryption()
        self.fill()
        right, other = self.key_args, ["--key-file", self.dir / "other"]
        keys = {run_varve("http://127.0.0.1:1", "backup", "key").stdout.decode() for _ in range(2)}
        self.assertEqual(len(keys), 2)
        for text, mode, expected in (("", 0o600, "not a key"), (keys.pop(), 0o644, "chmod"),
                                     ("varve-backup-key-" + "z" * 64, 0o600, "not a key"),
                                     (keys.pop(), 0o600, "another key")):
            write_private(other[1], text, mode)
            self.assert_all_refuse(other, expected)
        self.assert_all_refuse([], "give its key")
        self.assert_all_refuse(["--key-file", "varve-backup-key-" + BUCKET_KEY], "not the key")

        next(self.folder.glob("varve-bucket-*")).unlink()
        self.assert_all_refuse(other, "with this key")
        self.assert_all_refuse([], "without a key")
        self.key_args = right
        self.assertEqual(self.restored_content(), export(self.daemon))

    def test_a_key_for_a_plain_bucket_is_refused(self):
        self.back_up_until(self.put("a")).stop()
        self.use_encryption()
        self.assert_all_refuse(self.key_args, "is not encrypted")
