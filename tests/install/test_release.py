"""config/packaging/commit.sh and the source archive of config/packaging/release.sh, in a small
repository.

tests/slow/system/packages.sh makes a whole release.
"""

import os
import pathlib
import shutil
import subprocess
import tempfile
import unittest

import pytest

from documents import path_of
from harness import require_program

pytestmark = pytest.mark.integration

FILES = (
    ".gitattributes",
    ".gitignore",
    "meson.build",
    "config/packaging/commit.sh",
    "config/packaging/release.sh",
)
GIT_ENV = {
    "GIT_CONFIG_GLOBAL": "/dev/null",
    "GIT_AUTHOR_NAME": "Ada",
    "GIT_COMMITTER_NAME": "Ada",
    "EMAIL": "ada@example.org",
}


class Release(unittest.TestCase):
    def setUp(self):
        require_program("git")
        self.dir = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        (self.dir / "config/packaging").mkdir(parents=True)
        for name in FILES:
            shutil.copy(path_of(name), self.dir / name)

        # If these sources come from an archive, git has replaced this placeholder by their commit.
        self.shell(
            """sed -i "s/^archived=.*/archived='\\$Format:%H\\$'/" """
            "config/packaging/commit.sh"
        )
        self.shell("git init -q && git add . && git commit -qm first")
        self.commit = self.shell("git rev-parse HEAD")[:12]  # as many digits as --version has

    def shell(self, command, succeeds=True):
        env = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
        done = subprocess.run(
            command,
            shell=True,
            cwd=self.dir,
            env=env | GIT_ENV,
            text=True,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            check=False,
        )
        self.assertEqual(done.returncode == 0, succeeds, command + "\n" + done.stdout)
        return done.stdout.strip()

    def test_a_checkout_reports_its_commit_and_whether_it_has_changes(self):
        self.assertEqual(self.shell("sh config/packaging/commit.sh"), self.commit)

        self.shell("echo >>meson.build")

        self.assertEqual(self.shell("sh config/packaging/commit.sh"), self.commit + "-dirty")

    def test_a_copy_does_not_take_the_commit_of_a_repository_around_it(self):
        self.shell("mkdir copy && cp -r config copy")

        self.assertEqual(self.shell("sh copy/config/packaging/commit.sh"), "unknown")

    def test_the_source_archive_matches_its_checksum_and_knows_its_commit_without_git(self):
        self.shell("sh config/packaging/release.sh --source")

        self.shell("tar -xf release/varve-*.tar.gz && rm -rf .git")

        self.shell("cd release && sha256sum --strict --check SHA256SUMS")
        self.assertEqual(self.shell("sh varve-*/config/packaging/commit.sh"), self.commit)

    def test_the_source_archive_is_the_same_with_another_umask_time_and_time_zone(self):
        """Anybody must be able to check a published archive by making it again."""
        checksums = self.shell("sh config/packaging/release.sh --source")
        self.shell("umask 077 && git clone -q . build && git -C build config tar.umask user")

        checksums_of_clone = self.shell(
            "cd build && touch -d 2001-01-01 meson.build && umask 077 && "
            "TZ=Asia/Tokyo sh config/packaging/release.sh --source"
        )

        self.assertEqual(checksums_of_clone, checksums)
        # Both runs may fall within one second, which would hide a time in gzip's header.
        [archive] = self.dir.glob("release/*.tar.gz")
        gzip_mtime = archive.read_bytes()[4:8]  # RFC 1952; zero stands for no time
        self.assertEqual(gzip_mtime, bytes(4))

    def test_a_release_is_refused_while_a_file_is_not_committed(self):
        """Such a file would be tested, but not released."""
        for case, name in {"a changed file": "meson.build", "a new file": "new.c"}.items():
            with self.subTest(case):
                self.shell("git checkout -q . && echo >>" + name)

                message = self.shell("sh config/packaging/release.sh --source", succeeds=False)

                self.assertIn(name, message)
                self.assertFalse((self.dir / "release").exists())

    def test_a_second_run_at_the_same_commit_keeps_and_lists_the_files_in_its_folder(self):
        """That is how the packages of several systems come together in one release."""
        self.shell("sh config/packaging/release.sh --source && touch release/other.deb")

        checksums = self.shell("sh config/packaging/release.sh --source")

        self.assertIn("other.deb", checksums)

    def test_a_folder_with_the_release_of_another_commit_is_refused_and_stays_as_it_is(self):
        self.shell("sh config/packaging/release.sh --source && touch release/other.deb")
        checksums = self.shell("sh config/packaging/release.sh --source")
        self.shell("git commit -q --allow-empty -m second")

        message = self.shell("sh config/packaging/release.sh --source", succeeds=False)

        self.assertIn("not of this commit", message)
        self.assertEqual(self.shell("cd release && sha256sum *.deb *.tar.gz"), checksums)
