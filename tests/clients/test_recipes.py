"""The recipes of api/guides/recipes.md that need no large program, without and with tokens."""

import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile

import pytest

from chromium import Browser, Tab
from drivers import TOP, Site
from harness import require_program
from programs import varve_path
from recipes import RecipeCase

pytestmark = pytest.mark.integration

PHOTO = random.Random(1).randbytes(3 << 20)


class Open(RecipeCase):
    def assert_downloads(self, command, begun):
        """If the download resumes, the bytes that the file has at first stay."""
        self.assertEqual(self.request("PUT", "files/photo.jpg", PHOTO).status, 200)
        if begun:
            (self.home / "photo.jpg").write_bytes(begun)
        self.shell(command)
        self.assertTrue((self.home / "photo.jpg").read_bytes() == begun + PHOTO[len(begun):])

    def test_curl(self):
        require_program("curl")
        settings, upload = self.recipe("curl", "files")
        self.write(".curlrc", settings)
        self.request("DELETE", "files/photo.jpg")
        (self.home / "photo.jpg").write_bytes(PHOTO)
        self.shell(upload)
        self.assertTrue(self.request("GET", "files/photo.jpg").body == PHOTO)
        self.assert_downloads("curl -f -C - -O %sphoto.jpg" % upload.split()[-1], bytes(100001))

    def test_wget(self):
        require_program("wget")
        settings, download = self.recipe("wget", "files")
        self.write(".wgetrc", settings)
        for begun in (b"", bytes(100001), bytes(len(PHOTO))):
            self.assert_downloads(download, begun)

    def test_rclone(self):
        require_program("rclone")
        settings, download = self.recipe("rclone", "files")
        self.write(".config/rclone/rclone.conf", settings)
        self.assert_downloads(download, b"")

    def test_ccache(self):
        """Its own time limits are too short for a busy machine."""
        require_program("ccache")
        settings = self.recipe("ccache", "ccache")[0].rstrip()
        self.write(".config/ccache/ccache.conf",
                   settings + "|connect-timeout=60000|operation-timeout=60000\n")
        self.write("main.c", "int main(void) { return 42; }\n")
        builds = []
        for _ in range(2):
            stats = self.shell("rm -rf .cache main.o && ccache cc -c main.c &&"
                               " ccache --print-stats")
            figures = dict(line.split("\t") for line in stats.splitlines())
            builds.append((figures["cache_miss"], figures["direct_cache_hit"],
                           figures["remote_storage_error"], (self.home / "main.o").read_bytes()))
        self.assertEqual(builds, [("1", "0", "0", builds[0][3]), ("0", "1", "0", builds[0][3])])

    def test_rate_limiter(self):
        self.write("limit.py", self.recipe("A rate limiter", "rate")[0] +
                   'print(*(is_allowed(user, 2, 3600) for user in "aabab"))')
        self.assertEqual(self.shell(sys.executable + " limit.py"), "True True True False True\n")


class WithTokens(Open):
    has_tokens = True

    def test_git(self):
        require_program("git")
        self.shell("git init -q source && cd source && git -c user.name=a -c user.email=a@a "
                   "commit -q --allow-empty -m first && git update-server-info")
        top = self.home / "source/.git"
        for path in filter(lambda path: path.is_file(), top.rglob("*")):
            self.request("PUT", "files/project.git/%s" % path.relative_to(top), path.read_bytes())
        self.shell(self.recipe("git", "files")[0])
        self.assertEqual(self.shell("git -C project log --format=%s"), "first\n")


class Applications(RecipeCase):
    has_tokens = True

    @classmethod
    def setUpClass(cls):
        cls.pages = tempfile.mkdtemp()
        cls.addClassCleanup(shutil.rmtree, cls.pages)
        cls.site = Site(cls.pages)
        cls.addClassCleanup(cls.site.close)
        cls.args = ["--cors-origins", cls.site.origin]
        super().setUpClass()

    def recipe(self, heading, token):
        self.env |= {"VARVE_URL": "http://127.0.0.1:%d" % self.daemon.port,
                     "VARVE_CLIENT_TOKEN": token, "PYTHONDONTWRITEBYTECODE": "1",
                     "PYTHONPATH": str(TOP / "api/clients/python/src"),
                     "PATH": os.path.dirname(varve_path()) + ":" + os.environ["PATH"]}
        return super().recipe(heading, token)

    def start(self, *command):
        process = subprocess.Popen(command, cwd=self.home, env=self.env, text=True,
                                   stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
        self.enterContext(process)
        self.addCleanup(process.kill)
        return process

    def start_in_outage(self, program):
        """The server starts only when the program has failed to reach it, and sleeps."""
        says_so = ("import time; sleep = time.sleep\n"
                   "def first(seconds): print('sleeps'); time.sleep = sleep\n"
                   "time.sleep = first\n")
        self.daemon.stop()
        process = self.start(sys.executable, "-uc", says_so + program)
        said = process.stdout.readline()
        self.daemon.start()
        self.assertEqual(said, "sleeps\n")
        return process

    def count(self, prefix):
        token = [("Authorization", "Bearer " + prefix.partition("/")[0])]
        return self.daemon.request("GET", "/kv/range?prefix=" + prefix, None, token).json()["count"]

    def test_leader_election(self):
        program, command = self.recipe("Leader election", "leader")
        self.assertLessEqual(len([line for line in program.splitlines() if line]), 10)
        lead = "def lead(lock): print(lock.revision)\n"
        first = self.start_in_outage(lead + program)
        token = int(first.stdout.readline())

        self.write("scheduler", "#!/bin/sh\necho $VARVE_LOCK_REVISION\n").chmod(0o755)
        second = self.start("sh", "-c", command)
        self.daemon.until(lambda: self.count("leader/scheduler.queue/") == 1)
        first.send_signal(signal.SIGINT)
        self.assertGreater(int(second.stdout.readline()), token)

    def test_job_queue(self):
        """The first worker dies in the middle of a job."""
        program = self.recipe("A job queue", "jobs")[0].replace("ttl=15", "ttl=2")
        dies = "for i in range(12): submit(str(i))\nimport os; work(lambda job: os._exit(7))"
        self.assertEqual(self.start(sys.executable, "-c", program + dies).wait(), 7)
        for _ in range(2):
            self.start_in_outage(program + "work(str.upper)")
        self.daemon.until(lambda: self.count("jobs/todo/") == 0)
        self.assertEqual(self.count("jobs/done/"), 12)

    def test_feature_flags(self):
        page, command = self.recipe("Feature flags in a browser", "flags")
        self.write(self.pages + "/index.html", page)
        os.symlink(TOP / "api/clients/js/src", self.pages + "/varve")
        browser = Browser()
        self.addCleanup(browser.close)
        tab = Tab(browser)
        tab.open(self.site.origin)
        for change, is_hidden in ((command, "false"), ("varve del --prefix flags/ --yes", "true"),
                                  (command, "false")):
            self.shell(change)
            tab.until("document.querySelector('button').hidden == " + is_hidden)
