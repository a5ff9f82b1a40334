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

FILES = (".gitattributes", ".gitignore", "meson.build", "config/packaging/commit.sh",
         "config/packaging/release.sh")
GIT_ENV = {"GIT_CONFIG_GLOBAL": "/dev/null", "GIT_AUTHOR_NAME": "Ada", "GIT_COMMITTER_NAME": "Ada",
           "EMAIL": "ada@example.org"}


class Release(unittest.TestCase):
    def setUp(self):
        require_program("git")
        self.dir = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        (self.dir / "config/packaging").mkdir(parents=True)
        for name in FILES:
            shutil.copy(path_of(name), self.dir / name)

        # These sources may have come from an archive themselves.
        self.shell("""sed -i "s/^archived=.*/archived='\\$Format:%H\\$'/" """
                   "config/packaging/commit.sh")
        self.shell("git init -q && git add . && git commit -qm first")
        self.commit = self.shell("git rev-parse HEAD")[:12]

    def shell(self, command, succeeds=True):
        env = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
        done = subprocess.run(command, shell=True, cwd=self.dir, env=env | GIT_ENV, text=True,
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False)
        self.assertEqual(done.returncode == 0, succeeds, command + "\n" + done.stdout)
        return done.stdout.strip()

    def test_commit_of_a_checkout(self):
        self.assertEqual(self.shell("sh config/packaging/commit.sh"), self.commit)
        self.shell("echo >>meson.build")
        self.assertEqual(self.shell("sh config/packaging/commit.sh"), self.commit + "-dirty")

    def test_a_copy_does_not_take_the_commit_of_a_repository_around_it(self):
        self.shell("mkdir copy && cp -r config copy")
        self.assertEqual(self.shell("sh copy/config/packaging/commit.sh"), "unknown")

    def test_the_archive_knows_its_commit(self):
        self.shell("sh config/packaging/release.sh --source && tar -xf release/varve-*.tar.gz")
        self.shell("cd release && sha256sum --strict --check SHA256SUMS && rm -rf ../.git")
        self.assertEqual(self.shell("sh varve-*/config/packaging/commit.sh"), self.commit)

    def test_the_archive_is_reproducible(self):
        first = self.shell("sh config/packaging/release.sh --source")
        self.shell("umask 077 && git clone -q . build && git -C build config tar.umask user")
        again = self.shell("cd build && touch -d 2001-01-01 meson.build && umask 077 && "
                           "TZ=Asia/Tokyo sh config/packaging/release.sh --source")
        self.assertEqual(again, first)

        # Two runs within a second would not show a time in gzip's header.
        [archive] = self.dir.glob("release/*.tar.gz")
        self.assertEqual(archive.read_bytes()[4:8], bytes(4))

    def test_changes_are_refused(self):
        for name in ("meson.build", "new.c"):
            self.shell("git checkout -q . && echo >>" + name)
            self.assertIn(name,
                          self.shell("sh config/packaging/release.sh --source", succeeds=False))
            self.assertFalse((self.dir / "release").exists())

    def test_a_folder_takes_more_files_only_of_the_same_commit(self):
        self.shell("sh config/packaging/release.sh --source && touch release/other.deb")
        sums = self.shell("sh config/packaging/release.sh --source")
        self.assertIn("other.deb", sums)

        self.shell("git commit -q --allow-empty -m second")
        self.assertIn("not of this commit",
                      self.shell("sh config/packaging/release.sh --source", succeeds=False))
        self.assertEqual(self.shell("cd release && sha256sum *.deb *.tar.gz"), sums)
