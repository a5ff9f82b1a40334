"""The recipes of api/guides/recipes.md that need no large program, without and with tokens."""

import concurrent.futures
import contextlib
import http.client
import os
import random
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import types
import unittest.mock

import pytest

from chromium import Browser, Tab
from drivers import TOP, Site
from harness import WAIT_TIMEOUT_S, require_module, require_program, until
from lossy import LossyProxy
from programs import varve_path
from recipes import RecipeCase

pytestmark = pytest.mark.integration

PHOTO = random.Random(1).randbytes(3 << 20)

# All of the client is in use before gunicorn forks its workers.
PRELOADED = """
import varve

db = varve.connect(timeout=60)
db.put("shop/visits", "0")
flags = db.mirror("shop/flags/")

def app(request, respond):
    key = "shop" + request["PATH_INFO"]
    db.put(key, key)
    assert db.get(key).text == key
    with db.lock("shop/lock", ttl=3600):
        db.put_json("shop/visits", db.get("shop/visits").json() + 1)
    respond("403 Forbidden" if "shop/flags/closed" in flags else "200 OK", [])
    return []
"""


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

    def use_token(self, token):
        self.env |= {"VARVE_URL": self.daemon.url,
                     "VARVE_CLIENT_TOKEN": token, "PYTHONDONTWRITEBYTECODE": "1",
                     "PYTHONPATH": str(TOP / "api/clients/python/src"),
                     "PATH": os.path.dirname(varve_path()) + ":" + os.environ["PATH"]}

    def recipe(self, heading, token):
        self.use_token(token)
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

    def load(self, heading, token, url=None):
        """Runs a recipe in this process, and returns what it defines."""
        program = self.recipe(heading, token)[0]
        variables = {"VARVE_URL": url or self.env["VARVE_URL"], "VARVE_CLIENT_TOKEN": token}
        names = {}
        with unittest.mock.patch.dict(os.environ, variables):
            exec(program.replace("connect()", "connect(timeout=%d)" % WAIT_TIMEOUT_S), names)
        self.addCleanup(names["db"].close)
        self.addCleanup(self.shell, "varve del --prefix %s/ --yes" % token)
        return types.SimpleNamespace(**names)

    def test_an_index_follows_its_record(self):
        recipe = self.load("A secondary index", "users")
        recipe.save_user("1", {"email": "old"})
        recipe.save_user("2", {"email": "gone"})

        recipe.save_user("1", {"email": "new"})
        recipe.save_user("1", {"email": "new", "name": "Ada"})
        recipe.save_user("2", None)

        self.assertEqual([recipe.find_user(email) for email in ("old", "gone", "new")],
                         [None, None, {"email": "new", "name": "Ada"}])
        self.assertRaisesRegex(ValueError, "another user", recipe.save_user, "3", {"email": "new"})
        self.assertEqual(list(recipe.db.keys("users/")), ["users/by-email/new", "users/by-id/1"])

    def test_the_id_of_a_user_may_be_a_number(self):
        recipe = self.load("A secondary index", "users")

        recipe.save_user(42, {"email": "ada"})

        self.assertEqual(recipe.find_user("ada"), {"email": "ada"})

    def test_an_index_stays_exact_while_users_compete_for_addresses(self):
        def change_and_find(_):
            email = random.choice("abcd")
            with contextlib.suppress(ValueError):  # the address is taken
                recipe.save_user(random.choice("123"), random.choice([None, {"email": email}]))
            self.assertIn(recipe.find_user(email), (None, {"email": email}))

        recipe = self.load("A secondary index", "users")

        with concurrent.futures.ThreadPoolExecutor(8) as pool:
            list(pool.map(change_and_find, range(200)))

        index = [(item.key, item.text) for item in recipe.db.range("users/by-email/")]
        self.assertCountEqual(index, [("users/by-email/" + item.json()["email"], item.key[-1])
                                      for item in recipe.db.range("users/by-id/")])

    def test_transfers_never_overdraw_a_balance(self):
        recipe = self.load("A transfer between two balances", "bank")
        recipe.db.put("bank/balances/ada", "100")

        with concurrent.futures.ThreadPoolExecutor(8) as pool:
            transfers = [pool.submit(recipe.transfer, "ada", "grace", 30) for _ in range(8)]
        recipe.transfer("ada", "ada", 10)

        # 100 is enough for three times 30.
        self.assertCountEqual([type(transfer.exception()) for transfer in transfers],
                              [type(None)] * 3 + [ValueError] * 5)
        self.assertEqual((recipe.total("ada"), recipe.total("ada", "grace")), (10, 100))

    def test_a_transfer_refuses_a_fraction(self):
        recipe = self.load("A transfer between two balances", "bank")
        recipe.db.put("bank/balances/ada", "100")

        self.assertRaises(TypeError, recipe.transfer, "ada", "grace", 0.5)

        self.assertEqual(recipe.total("ada"), 100)

    def test_a_write_with_a_marker_happens_once_although_its_response_is_lost(self):
        proxy = self.enterContext(LossyProxy(self.daemon.port))
        bank = self.load("A transfer between two balances", "bank")
        recipe = self.load("A write that is safe to repeat", "bank", proxy.url)
        bank.db.put("bank/balances/ada", "100")
        proxy.lose_next(b"POST /kv/batch")

        for _ in range(2):
            recipe.run_once("order-17", lambda tx: bank.move(tx, "ada", "grace", 30))

        self.assertEqual((proxy.lost, bank.total("grace")), (1, 30))
        self.assertIsNotNone(bank.db.get("bank/done/order-17").expires_at)

    def test_no_marker_is_written_for_a_function_that_nobody_would_await(self):
        async def pay(tx):
            tx.put("bank/paid", "")

        recipe = self.load("A write that is safe to repeat", "bank")

        self.assertRaises(TypeError, recipe.run_once, "order-17", pay)

        self.assertEqual(list(recipe.db.keys("bank/")), [])

    def test_a_batch_with_a_marker_happens_once_although_curl_repeats_it(self):
        require_program("curl")
        proxy = self.enterContext(LossyProxy(self.daemon.port))
        bank = self.load("A transfer between two balances", "bank")
        command = self.recipe("A write that is safe to repeat", "bank")[1]
        proxy.lose_next(b"POST /kv/batch")

        after_a_loss = self.shell(command.replace(self.env["VARVE_URL"], proxy.url))
        with_another_id = self.shell(command.replace("deposit-18", "deposit-19"))

        self.assertEqual((after_a_loss, with_another_id), ("412\n", "200\n"))
        self.assertEqual(bank.total("ada"), 200)  # each of the two ids deposits 100
        self.assertIsNotNone(bank.db.get("bank/done/deposit-18").expires_at)

    def test_curl_repeats_a_batch_with_a_marker_after_a_503_with_a_body(self):
        require_program("curl")
        proxy = self.enterContext(LossyProxy(self.daemon.port))
        bank = self.load("A transfer between two balances", "bank")
        command = self.recipe("A write that is safe to repeat", "bank")[1]
        proxy.refuse_next(b"POST /kv/batch")

        printed = self.shell(command.replace(self.env["VARVE_URL"], proxy.url))

        self.assertEqual((printed, proxy.marks_to_refuse), ("200\n", []))
        self.assertEqual(bank.total("ada"), 100)  # the recipe's deposit

    def test_job_queue(self):
        """The first worker dies in the middle of a job."""
        program = self.recipe("A job queue", "jobs")[0].replace("ttl=15", "ttl=2")
        dies = "for i in range(12): submit(str(i))\nimport os; work(lambda job: os._exit(7))"
        self.assertEqual(self.start(sys.executable, "-c", program + dies).wait(), 7)
        for _ in range(2):
            self.start_in_outage(program + "work(str.upper)")
        self.daemon.until(lambda: self.count("jobs/todo/") == 0)
        self.assertEqual(self.count("jobs/done/"), 12)

    def test_bad_jobs_do_not_stop_a_worker(self):
        program = self.recipe("A job queue", "jobs")[0].replace("ttl=15", "ttl=3600")
        self.addCleanup(self.shell, "varve del --prefix jobs/ --yes")
        self.write("worker.py", program + """
db.delete_range("jobs/")
for job in ("bad", b"\\xff", "7"): submit(job)
for _ in range(TRIES + 1): work_once(lambda job: str(int(job) * 6))
print([(item.key.split("/")[1], item.value) for item in db.range("jobs/")])""")
        output = self.shell(sys.executable + " worker.py")
        self.assertIn(str([("done", b"42"), ("failed", b"bad"), ("failed", b"\xff")]), output)
        self.assertEqual(output.count("has failed"), 6)

    def test_cron(self):
        line = self.recipe("A cron job on several machines", "cron")[0]
        command = line.split(maxsplit=5)[5].replace("1m", "1h")
        self.write("report", "#!/bin/sh\necho ran >>runs\n").chmod(0o755)
        machines = [self.start("sh", "-c", command) for _ in range(3)]
        self.assertEqual([machine.wait() for machine in machines], [0, 0, 0])
        self.shell(command)  # on a machine whose clock is late
        self.assertEqual((self.home / "runs").read_text(), "ran\n")

    def serve(self, module, *args):
        """Starts a web server whose standard input is its listening socket. Returns a function that
        posts to a path, and returns the status."""
        require_module(module)
        with socket.create_server(("127.0.0.1", 0)) as listener:
            address = listener.getsockname()
            process = subprocess.Popen([sys.executable, "-m", module, *args], cwd=self.home,
                                       env=self.env, stdin=listener, start_new_session=True)
        self.enterContext(process)
        self.addCleanup(os.killpg, process.pid, signal.SIGKILL)

        def post(path):
            connection = http.client.HTTPConnection(*address, timeout=WAIT_TIMEOUT_S)
            with contextlib.closing(connection):
                connection.request("POST", path)
                return connection.getresponse().status

        return post

    def fill_cart(self, post):
        """Sends 40 requests, half of them while the store restarts."""
        paths = ["/carts/ada/%d" % number for number in range(40)]
        with concurrent.futures.ThreadPoolExecutor(10) as pool:
            before = list(pool.map(post, paths[:20]))
            self.daemon.stop()
            during = pool.map(post, paths[20:])
            self.daemon.start()
            self.assertEqual([*before, *during], [200] * 40)

    def assert_follows_the_flag(self, post):
        self.request("PUT", "shop/flags/closed", b"")
        self.addCleanup(self.request, "DELETE", "shop/flags/closed")
        until(lambda: post("/carts/eve/tea") == 403)

    def test_fastapi_under_uvicorn(self):
        require_module("fastapi")
        program = self.recipe("A FastAPI service", "shop")[0]
        self.write("shop.py", program.replace("connect()", "connect(timeout=60)"))
        post = self.serve("uvicorn", "--fd=0", "shop:app")
        self.fill_cart(post)
        self.assertCountEqual(self.request("GET", "shop/carts/ada").json(), map(str, range(40)))
        self.assert_follows_the_flag(post)

    def test_fastapi_starts_again_in_each_test(self):
        """`with TestClient(app)` runs the lifespan like this, each time on a new event loop."""
        require_module("fastapi")
        self.write("twice.py", self.recipe("A FastAPI service", "shop")[0] + """
import asyncio

async def test():
    async with lifespan(app):
        await add_to_cart("twice", "tea")

asyncio.run(test())
asyncio.run(test())""")
        self.shell(sys.executable + " twice.py")
        self.assertEqual(self.request("GET", "shop/carts/twice").json(), ["tea", "tea"])

    def test_gunicorn_with_preload(self):
        self.use_token("shop")
        self.write("shop.py", PRELOADED)
        post = self.serve("gunicorn", "--bind=fd://0", "--preload", "--workers=3", "shop:app")
        self.fill_cart(post)
        self.assertEqual(self.request("GET", "shop/visits").body, b"40")
        self.assert_follows_the_flag(post)

    def test_feature_flags(self):
        page, command = self.recipe("Feature flags in a browser", "flags")
        self.write(self.pages + "/index.html", page)
        os.symlink(TOP / "api/clients/js/src", self.pages + "/varve")
        browser = Browser()
        self.addCleanup(browser.close)
        tab = Tab(browser)
        self.daemon.stop()
        tab.open(self.site.origin)
        self.daemon.start()
        for change, is_hidden in ((command, "false"), ("varve del --prefix flags/ --yes", "true"),
                                  (command, "false"), (command.strip() + " --ttl 300ms", "true")):
            self.shell(change)
            tab.until("document.querySelector('button').hidden == " + is_hidden)
