"""varve backup key, and --key-file. The harness looks for the key in all output."""

import base64
import hashlib
import os
import pathlib
import random

from buckets import BUCKET_KEY, export, url_of
from cli_case import UNREACHABLE_URL, read_tree
from exit_status import ToolExit, VarveExit
from offsite_case import OffsiteCase, SharedBackupCase, with_flipped_bit
from programs import run_varve
from tokens import write_private

ZSTD_MAGIC = b"\x28\xb5\x2f\xfd"
SALT_BYTES, TAG_BYTES = 32, 16  # an encrypted object ends with these two; see FORMAT.md


class EncryptionCase(OffsiteCase):
    def bucket_contents(self):
        """Returns {path: bytes} of all objects."""
        return {path: data for path, data in read_tree(self.folder).items() if path.is_file()}

    def assert_all_commands_refuse(self, key_args, reason):
        """With these options for the key, no command may read the bucket or change it."""
        self.key_args, before = key_args, self.bucket_contents()
        self.assertIn(reason, self.assert_restore_fails("--salvage", code=ToolExit.OTHER_FAILURE))
        self.assertIn(reason, self.run_tool("drill", code=ToolExit.OTHER_FAILURE))
        for name, *args in (
            ["to", "--keep=14d"],
            ["ls"],
            ["undo", "a", "--until=1", "--yes"],
            ["versions", "a"],
        ):
            done = run_varve(url_of(self.daemon), "backup", name, self.bucket, *args, *key_args)
            self.assertEqual(done.returncode, VarveExit.REFUSED, done.stderr)
            self.assertIn(reason, done.stderr.decode())
        self.assertEqual(self.bucket_contents(), before)


class Secrecy(EncryptionCase):
    def back_up_and_restore(self, key, value):
        """The key gets into a base and into changes. The sender must not show its own key."""
        sender = self.back_up_until(self.put(key, value))
        self.put_and_wait_for_backup(sender, key)
        for name in ("cmdline", "environ"):
            self.assertNotIn(
                BUCKET_KEY.encode(),
                pathlib.Path("/proc", str(sender.process.pid), name).read_bytes(),
            )
        sender.stop()
        self.assertEqual(self.restored_content(), export(self.daemon))

    def find_in_bucket(self, needles):
        """Returns those that are in the name or the content of any object."""
        everything = b"".join(bytes(path) + data for path, data in self.bucket_contents().items())
        return [needle for needle in needles if needle in everything]

    def test_an_encrypted_bucket_shows_nothing_of_what_a_plain_one_does(self):
        source = random.Random(1)
        key, value = source.randbytes(12).hex(), source.randbytes(48)
        self.put(key, value)
        self.put_and_flush("a")
        (table,) = pathlib.Path(self.daemon.data_dir).glob("*.sst")
        digest_of_table = hashlib.sha256(table.read_bytes()).hexdigest().encode()
        plain_text = [key.encode(), value, ZSTD_MAGIC, b"manifest-", digest_of_table]
        self.back_up_and_restore(key, value)
        self.assertEqual(self.find_in_bucket(plain_text), plain_text, "the search does not work")

        self.bucket = self.folder = self.dir / "encrypted"
        self.use_encryption()
        self.back_up_and_restore(key, value)

        bucket_key = [BUCKET_KEY[:32].encode(), bytes.fromhex(BUCKET_KEY)]
        self.assertEqual(
            self.find_in_bucket([*plain_text, base64.b64encode(value), *bucket_key]), []
        )
        self.assertNotIn(BUCKET_KEY, self.daemon.log())
        salts = [
            data[-SALT_BYTES - TAG_BYTES : -TAG_BYTES]
            for data in self.bucket_contents().values()
            if data
        ]
        self.assertEqual(len(set(salts)), len(salts), "two objects have the same salt")

    def test_a_key_for_a_plain_bucket_is_refused(self):
        self.back_up_until(self.put("a")).stop()

        self.use_encryption()

        self.assert_all_commands_refuse(self.key_args, reason="is not encrypted")


class EncryptedBucket(SharedBackupCase, EncryptionCase):
    """The base has "a" in a table. The keys b and c have an object of changes each."""

    def make_backup(self):
        self.use_encryption()
        self.back_up_each_in_its_own_object(self.put_and_flush("a"), "bc")
        self.content = export(self.daemon)

    def assert_each_alteration_fails_the_restore(self, path):
        """It leaves the object altered."""
        whole = path.read_bytes()
        alterations = {
            "emptied": b"",
            "shorter than salt and tag": whole[: SALT_BYTES + TAG_BYTES - 1],
            "truncated": whole[:-1],
            "extended": whole + b"x",
            "replaced by another object": self.objects("changes")[-1].read_bytes(),
            "a bit of the tag": with_flipped_bit(whole, -1),
            "a bit of the salt": with_flipped_bit(whole, -TAG_BYTES - 4),
            "a bit of the text": with_flipped_bit(whole, -TAG_BYTES - SALT_BYTES - 12),
        }
        for name, content in alterations.items():
            path.write_bytes(content)
            self.assertIn(path.name[:17], self.assert_restore_fails(), name)

    def salvaged_keys(self):
        self.run_tool("restore", self.dir / "salvaged", "--salvage", code=ToolExit.DAMAGED)
        return list(export(self.dir / "salvaged"))

    def test_an_altered_table_is_neither_restored_nor_salvaged(self):
        table_with_a = self.largest_file()

        self.assert_each_alteration_fails_the_restore(table_with_a)

        self.assertEqual(self.salvaged_keys(), [b"b", b"c"])

    def test_altered_changes_are_neither_restored_nor_salvaged(self):
        changes_of_b = self.objects("changes")[-2]

        self.assert_each_alteration_fails_the_restore(changes_of_b)

        self.assertEqual(self.salvaged_keys(), [b"a", b"c"])

    def test_an_altered_base_is_not_restored(self):
        self.assert_each_alteration_fails_the_restore(self.objects("base")[0])

    def test_authentic_files_of_the_same_size_cannot_be_swapped(self):
        """An object's name is authenticated too. Nothing else tells these files apart."""
        self.back_up_new_base()
        size = min(map(os.path.getsize, self.objects("files")))  # each base has its own CURRENT
        twins = [path for path in self.objects("files") if path.stat().st_size == size]
        contents = [twin.read_bytes() for twin in twins]

        for path, content in zip(twins[1:] + twins[:1], contents):
            path.write_bytes(content)

        self.assertIn("altered or renamed", self.assert_restore_fails())

    def new_key(self):
        return run_varve(UNREACHABLE_URL, "backup", "key").stdout.decode()

    def options_for_key_file(self, text, mode=0o600):
        write_private(self.dir / "other-key", text, mode)
        return ["--key-file", self.dir / "other-key"]

    def test_backup_key_prints_another_key_each_time(self):
        self.assertNotEqual(self.new_key(), self.new_key())

    def test_a_key_file_that_is_malformed_public_or_for_another_bucket_is_refused(self):
        for text, mode, reason in (
            ("", 0o600, "not a key"),
            ("varve-backup-key-" + "z" * 64, 0o600, "not a key"),
            (self.new_key(), 0o644, "chmod"),
            (self.new_key(), 0o600, "different key"),
        ):
            self.assert_all_commands_refuse(self.options_for_key_file(text, mode), reason)

    def test_a_missing_key_or_a_key_in_place_of_its_file_is_refused(self):
        self.assert_all_commands_refuse([], reason="specify its key")
        self.assert_all_commands_refuse(
            ["--key-file", "varve-backup-key-" + BUCKET_KEY], reason="not the key"
        )

    def test_a_bucket_that_has_lost_its_mark_still_needs_the_right_key(self):
        """The mark is an empty object, whose name has the id of the key."""
        right_key = self.key_args
        next(self.folder.glob("varve-bucket-*")).unlink()

        self.assert_all_commands_refuse(
            self.options_for_key_file(self.new_key()), reason="with this key"
        )
        self.assert_all_commands_refuse([], reason="without a key")

        self.key_args = right_key
        self.assertEqual(self.restored_content(), self.shared.content)
