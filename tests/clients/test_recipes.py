"""The recipes of api/guides/recipes.md that need no large program, without and with tokens."""

import concurrent.futures
import contextlib
import http.client
import http.server
import os
import random
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import types
import unittest.mock

import pytest

from chromium import Browser, Tab
from constants import MIB
from drivers import WebSite
from harness import TOP, WAIT_TIMEOUT_S, require_module, require_program, until
from lossy import LossyProxy
from processes import start_process
from programs import varve_path
from recipes import PAGE, RecipeCase
from tokens import bearer_token

pytestmark = pytest.mark.integration

PHOTO = random.Random(1).randbytes(3 * MIB)
# What an interrupted download has left. It differs from the photo, so a new download would show.
PARTIAL_FILE = bytes(100001)

# All of the client is in use before gunicorn forks its workers. Each request adds a visit.
APP_THAT_COUNTS_VISITS = """
import varve

db = varve.connect(timeout=60)
db.put("example/shop/visits", "0")
flags = db.mirror("example/shop/flags/")

def app(request, respond):
    key = "example/shop" + request["PATH_INFO"]
    db.put(key, key)
    assert db.get(key).text == key
    with db.lock("example/shop/lock", ttl=3600):
        db.put_json("example/shop/visits", db.get("example/shop/visits").json() + 1)
    respond("403 Forbidden" if "example/shop/flags/closed" in flags else "200 OK", [])
    return []
"""


class Open(RecipeCase):
    def assert_downloads_photo(self, command, resumes_after=b""):
        """The file has the bytes `resumes_after` at first, which must stay."""
        self.assertEqual(self.request("PUT", "example/photo.jpg", PHOTO).status, 200)
        if resumes_after:
            (self.home / "photo.jpg").write_bytes(resumes_after)

        self.shell(command)

        expected = resumes_after + PHOTO[len(resumes_after) :]
        self.assertTrue((self.home / "photo.jpg").read_bytes() == expected)

    def assert_keeps_another_photo(self, download):
        """The reader has a different file of the same name."""
        self.write("photo.jpg", "mine")

        self.shell(download)

        self.assertEqual((self.home / "photo.jpg").read_bytes(), b"mine")

    def test_curl_uploads_a_file_and_resumes_its_download(self):
        require_program("curl")
        upload, _ = self.recipe("curl")
        self.write_netrc()
        self.request("DELETE", "example/photo.jpg")
        (self.home / "photo.jpg").write_bytes(PHOTO)

        self.shell(upload)

        self.assertTrue(self.request("GET", "example/photo.jpg").body == PHOTO)
        self.assert_downloads_photo(
            upload.replace("-T photo.jpg", "-O -C -"), resumes_after=PARTIAL_FILE
        )
        self.assert_keeps_another_photo(upload.replace("-T photo.jpg", "-O --no-clobber"))

    def test_curl_upload_names_its_key(self):
        """Before a query such as ?ttl=, curl 8 doesn't append the file's name to the URL."""
        upload, _ = self.recipe("curl")

        self.assertRegex(upload, r"-T (\S+) \S+/\1$")

    def test_wget_downloads_only_what_is_missing_of_a_file(self):
        require_program("wget")
        (download,) = self.recipe("wget")
        self.write_netrc()

        for missing, present in (
            ("all", b""),
            ("a part", PARTIAL_FILE),
            ("nothing", bytes(len(PHOTO))),
        ):
            with self.subTest(missing=missing):
                self.assert_downloads_photo(download.strip() + " --continue", resumes_after=present)
        self.assert_keeps_another_photo(download)

    def test_rclone_downloads_a_file(self):
        require_program("rclone")
        settings, download = self.recipe("rclone")
        self.write(".config/rclone/rclone.conf", settings)

        self.assert_downloads_photo(download)
        self.assert_keeps_another_photo(download)

    def compile_without_local_cache(self):
        """Returns the figures of ccache, and the object file."""
        stats = self.shell("rm -rf .cache main.o && ccache cc -c main.c && ccache --print-stats")
        figures = dict(line.split("\t") for line in stats.splitlines())
        return (
            {
                "misses": int(figures["cache_miss"]),
                "hits": int(figures["direct_cache_hit"]),
                "errors": int(figures["remote_storage_error"]),
            },
            (self.home / "main.o").read_bytes(),
        )

    def test_ccache_finds_the_result_of_an_earlier_build_in_the_store(self):
        require_program("ccache")
        settings = self.recipe("ccache", token="ccache")[0].rstrip()
        # Its own time limits are too short for a busy machine.
        self.write(
            ".config/ccache/ccache.conf",
            settings + "|connect-timeout=60000|operation-timeout=60000\n",
        )
        self.write("main.c", "int main(void) { return 42; }\n")

        first, compiled = self.compile_without_local_cache()
        second, fetched = self.compile_without_local_cache()

        self.assertEqual(first, {"misses": 1, "hits": 0, "errors": 0})
        self.assertEqual(second, {"misses": 0, "hits": 1, "errors": 0})
        self.assertEqual(fetched, compiled)

    def test_the_rate_limiter_refuses_only_the_third_call_of_a_user_with_a_limit_of_two(self):
        self.pass_token("VARVE_CLIENT_TOKEN")
        self.write(
            "limit.py",
            self.recipe("A rate limiter")[0]
            + 'print(*(is_allowed(user, limit=2, window_s=3600) for user in "aabab"))',
        )

        self.assertEqual(self.shell(sys.executable + " limit.py"), "True True True False True\n")


class AsksForPassword(http.server.BaseHTTPRequestHandler):
    """Records the Authorization header of each request in its server's list `seen`."""

    def do_GET(self):
        self.server.seen.append(self.headers["Authorization"])
        self.send_response(401)
        self.send_header("WWW-Authenticate", 'Basic realm="downloads"')
        self.send_header("Content-Length", "0")
        self.end_headers()


class WithTokens(Open):
    has_tokens = True

    def test_git_clones_a_repository_whose_files_are_keys(self):
        require_program("git")
        self.shell(
            "git init -q source && cd source && git -c user.name=a -c user.email=a@a "
            "commit -q --allow-empty -m first && git update-server-info"
        )
        top = self.home / "source/.git"
        paths = [top / "HEAD", top / "info/refs", *top.glob("objects/*/*")]
        for path in paths:
            self.request("PUT", "example/project.git/%s" % path.relative_to(top), path.read_bytes())
        self.write_netrc()

        self.shell(self.recipe("git")[0])  # clones it as "project"

        self.assertEqual(self.shell("git -C project log --format=%s"), "first\n")
        self.assertNotIn("@", self.shell("git -C project config remote.origin.url"))

    def test_curl_and_wget_send_no_token_to_another_host(self):
        """The home directory has all the settings files that the page puts there."""
        for settings, name in re.findall(r"^(# ~/(\S*\w).*?)^```", PAGE.read_text(), re.S | re.M):
            self.write(name, settings).chmod(0o600)
        other = self.enterContext(http.server.HTTPServer(("127.0.0.2", 0), AsksForPassword))
        other.seen = []
        threading.Thread(target=other.serve_forever).start()
        self.addCleanup(other.shutdown)

        for program in ("curl -f --netrc-optional", "wget"):
            require_program(program.split()[0])
            self.shell("%s http://127.0.0.2:%d/" % (program, other.server_port), succeeds=False)

        self.assertEqual(other.seen, [None, None])


@pytest.mark.gate
class Page(unittest.TestCase):
    def test_token_appears_only_in_private_settings_files(self):
        """Any other block is a command, or a file that people commit or publish."""
        blocks = re.findall(r"^```\w+\n(.*?)^```", PAGE.read_text(), re.S | re.M)

        files = [block.split()[1].rstrip(".") for block in blocks if "SECRET" in block]

        self.assertEqual(
            files, ["~/.netrc", "~/.config/rclone/rclone.conf", "~/.config/ccache/ccache.conf"]
        )

    def test_bazel_downloads_all_outputs(self):
        """Bazel 7 otherwise relies on outputs that the cache may evict. raw_clients.sh uses Bazel
        6, which downloads them by default."""
        self.assertIn("\nbuild --remote_download_outputs=all\n", PAGE.read_text())


@pytest.mark.gate
class ManyKeys(RecipeCase):
    """There are two documents, of which the second expires in an hour. Blocks that are joined run
    in one shell, which continues after a failure."""

    OLD_MS = 1_600_000_000_000  # their modification time, in 2020

    def setUp(self):
        super().setUp()
        require_program("jq")
        self.env["VARVE_URL"] = self.daemon.url
        self.env["PATH"] = os.path.dirname(varve_path()) + ":" + self.env["PATH"]
        put = {"op": "put", "value": {"id": 7}, "encoding": "json", "modified_at_ms": self.OLD_MS}
        ops = [put | {"key": "example/users/1"}, put | {"key": "example/users/2", "ttl": 3600}]
        self.daemon.request("POST", "/kv/batch", {"ops": ops})
        self.addCleanup(self.daemon.request, "DELETE", "/kv?prefix=example/")

        self.change, self.expire, self.undo = self.recipe("Change many keys")

    def stored(self, member):
        page = self.daemon.request("GET", "/kv/range?prefix=example/&encoding=json").json()
        return [item.get(member) for item in page["items"]]

    def test_all_values_change_and_get_a_new_modification_time(self):
        expiries = self.stored("expires_at")

        self.shell(self.change)

        self.assertEqual(self.stored("value"), [{"id": 7, "plan": "free"}] * 2)
        self.assertGreater(min(self.stored("modified_at_ms")), self.OLD_MS)
        self.assertEqual(self.stored("expires_at"), expiries)

    def test_documents_with_line_breaks_change_too(self):
        self.request("PUT", "example/users/1", b'{"id": 7}\n')
        self.request("PUT", "example/users/2", b'{\n  "id": 7\n}')

        self.shell(self.change)

        self.assertEqual(self.stored("value"), [{"id": 7, "plan": "free"}] * 2)

    def test_one_bad_value_leaves_all_keys_unchanged(self):
        self.request("PUT", "example/users/15", b"not JSON")  # sorts between the two documents
        revisions = self.stored("revision")

        output = self.shell(self.change, succeeds=False)

        self.assertEqual(self.stored("revision"), revisions)
        self.assertNotIn("varve:", output)  # the import would advise to correct the count

    def test_large_integer_is_never_rounded(self):
        """jq 1.7 keeps the number, and with an older one the recipe has to fail."""
        number = 2**53 + 1
        self.request("PUT", "example/users/1", b'{"id":%d}' % number)
        is_exact = self.shell("echo %d | jq ." % number) == "%d\n" % number

        self.shell(self.change, succeeds=is_exact)

        self.assertEqual(self.stored("value")[0]["id"], number)

    def test_all_keys_get_the_new_expiry_whether_they_had_one_or_not(self):
        _, in_an_hour = self.stored("expires_at")

        self.shell(self.expire)

        self.assertGreater(min(self.stored("expires_at")), in_an_hour)
        self.assertEqual(self.stored("value"), [{"id": 7}] * 2)

    def test_undo_restores_values_and_expiry(self):
        before = self.stored("value"), self.stored("expires_at")

        for name, change in (("values", self.change), ("expiry", self.expire)):
            with self.subTest(name):
                self.shell("rm -rf before-change\n" + change + self.undo)

                self.assertEqual((self.stored("value"), self.stored("expires_at")), before)

    def test_second_paste_keeps_saved_values(self):
        """Otherwise the undo would bring back the values that the first paste has changed."""
        self.shell(self.change + self.change + "changed=yes\n" + self.undo)

        self.assertEqual(self.stored("value"), [{"id": 7}] * 2)

    def test_stale_undo_writes_nothing(self):
        write = """varve put example/users/1 '{"id":8}'\n"""

        for name, script in (
            ("repeated", self.change + self.undo + write + self.undo),
            ("in a new shell", write + self.undo),
            ("after a change that found an earlier export", write + self.change + self.undo),
        ):
            with self.subTest(name):
                self.shell(script, succeeds=False)

                self.assertEqual(self.stored("value")[0], {"id": 8})


class Applications(RecipeCase):
    has_tokens = True

    @classmethod
    def setUpClass(cls):
        cls.pages = tempfile.mkdtemp()
        cls.addClassCleanup(shutil.rmtree, cls.pages)
        cls.site = WebSite(cls.pages)
        cls.addClassCleanup(cls.site.close)
        cls.args = ["--cors-origins", cls.site.origin]
        super().setUpClass()

    def use_token(self, token):
        """Programs find the server, this token, the client for Python and varve from now on."""
        self.env |= {
            "VARVE_URL": self.daemon.url,
            "VARVE_CLIENT_TOKEN": token,
            "PYTHONDONTWRITEBYTECODE": "1",
            "PYTHONPATH": str(TOP / "api/clients/python/src"),
            "PATH": os.path.dirname(varve_path()) + ":" + os.environ["PATH"],
        }

    def recipe(self, heading, token="example"):
        self.use_token(token)
        return super().recipe(heading, token)

    def start(self, *command):
        return start_process(
            self,
            command,
            cwd=self.home,
            env=self.env,
            text=True,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
        )

    def start_while_server_is_down(self, program):
        """The server starts only when the program has failed to reach it, and sleeps."""
        says_so = (
            "import time; sleep = time.sleep\n"
            "def first(seconds): print('sleeps'); time.sleep = sleep\n"
            "time.sleep = first\n"
        )
        self.daemon.stop()
        process = self.start(sys.executable, "-uc", says_so + program)
        said = process.stdout.readline()
        self.daemon.start()
        self.assertEqual(said, "sleeps\n")
        return process

    def count_keys(self, prefix):
        token = bearer_token(prefix.partition("/")[0])
        return self.daemon.request("GET", "/kv/range?prefix=" + prefix, None, token).json()["count"]

    def test_the_leader_outlasts_an_outage_and_hands_over_to_a_waiter_on_sigint(self):
        """The first is the recipe's program, and the second its `varve lock`. Each prints its
        fencing token when it leads."""
        program, command = self.recipe("Leader election")
        self.assertLessEqual(
            len([line for line in program.splitlines() if line]),
            10,
            "the recipe is no longer short",
        )
        first = self.start_while_server_is_down("def lead(lock): print(lock.revision)\n" + program)
        first_token = int(first.stdout.readline())
        self.write("scheduler", "#!/bin/sh\necho $VARVE_LOCK_REVISION\n").chmod(0o755)
        second = self.start("sh", "-c", command)
        self.daemon.until(lambda: self.count_keys("example/leader.queue/") == 1, "it waits")

        first.send_signal(signal.SIGINT)

        self.assertGreater(int(second.stdout.readline()), first_token)

    def load_recipe(self, heading, url=None):
        """Runs a recipe in this process, and returns what it defines."""
        program = self.recipe(heading)[0]
        variables = {"VARVE_URL": url or self.env["VARVE_URL"], "VARVE_CLIENT_TOKEN": "example"}
        names = {}
        with unittest.mock.patch.dict(os.environ, variables):
            exec(program.replace("connect()", "connect(timeout=%d)" % WAIT_TIMEOUT_S), names)
        self.addCleanup(names["db"].close)
        self.addCleanup(self.shell, "varve del --prefix example/ --yes")
        return types.SimpleNamespace(**names)

    def test_an_index_follows_its_record(self):
        recipe = self.load_recipe("A secondary index")
        recipe.save_user("1", {"email": "old"})
        recipe.save_user("2", {"email": "gone"})

        recipe.save_user("1", {"email": "new"})
        recipe.save_user("1", {"email": "new", "name": "Ada"})
        recipe.save_user("2", None)

        self.assertEqual(
            [recipe.find_user(email) for email in ("old", "gone", "new")],
            [None, None, {"email": "new", "name": "Ada"}],
        )
        self.assertRaisesRegex(ValueError, "another user", recipe.save_user, "3", {"email": "new"})
        self.assertEqual(
            list(recipe.db.keys("example/staff/")),
            ["example/staff/by-email/new", "example/staff/by-id/1"],
        )

    def test_the_id_of_a_user_may_be_a_number(self):
        recipe = self.load_recipe("A secondary index")

        recipe.save_user(42, {"email": "ada"})

        self.assertEqual(recipe.find_user("ada"), {"email": "ada"})

    def test_an_index_stays_exact_while_users_compete_for_addresses(self):
        def change_a_user_and_find_one(_):
            user_id, email = random.choice("123"), random.choice("abcd")
            with contextlib.suppress(ValueError):  # the address is taken
                recipe.save_user(user_id, random.choice([None, {"email": email}]))  # None deletes
            self.assertIn(recipe.find_user(email), (None, {"email": email}))

        recipe = self.load_recipe("A secondary index")

        with concurrent.futures.ThreadPoolExecutor(8) as pool:
            list(pool.map(change_a_user_and_find_one, range(200)))

        # The index has exactly one entry for each user, whose value is the user's id.
        index = [(item.key, item.text) for item in recipe.db.range("example/staff/by-email/")]
        expected = [
            ("example/staff/by-email/" + user.json()["email"], user.key.rpartition("/")[2])
            for user in recipe.db.range("example/staff/by-id/")
        ]
        self.assertCountEqual(index, expected)

    def test_transfers_never_overdraw_a_balance(self):
        recipe = self.load_recipe("A transfer between two balances")
        recipe.db.put("example/bank/balances/ada", "100")

        with concurrent.futures.ThreadPoolExecutor(8) as pool:
            transfers = [pool.submit(recipe.transfer, "ada", "grace", 30) for _ in range(8)]
        recipe.transfer("ada", "ada", 10)  # this must change nothing

        # 100 is enough for three times 30, so the other five fail, and 10 are left.
        self.assertCountEqual(
            [type(transfer.exception()) for transfer in transfers],
            [type(None)] * 3 + [ValueError] * 5,
        )
        self.assertEqual((recipe.total("ada"), recipe.total("ada", "grace")), (10, 100))

    def test_a_transfer_refuses_a_fraction(self):
        recipe = self.load_recipe("A transfer between two balances")
        recipe.db.put("example/bank/balances/ada", "100")

        self.assertRaises(TypeError, recipe.transfer, "ada", "grace", 0.5)

        self.assertEqual(recipe.total("ada"), 100)

    def test_a_write_with_a_marker_happens_once_although_its_response_is_lost(self):
        proxy = self.enterContext(LossyProxy(self.daemon.port))
        bank = self.load_recipe("A transfer between two balances")
        recipe = self.load_recipe("A write that is safe to repeat", url=proxy.url)
        bank.db.put("example/bank/balances/ada", "100")
        proxy.lose_next(b"POST /kv/batch")

        for _ in range(2):
            recipe.run_once("order-17", lambda tx: bank.move(tx, "ada", "grace", 30))

        self.assertEqual((proxy.lost, bank.total("grace")), (1, 30))
        self.assertIsNotNone(bank.db.get("example/bank/done/order-17").expires_at)  # the marker

    def test_no_marker_is_written_for_a_function_that_nobody_would_await(self):
        async def pay(tx):
            tx.put("example/bank/paid", "")

        recipe = self.load_recipe("A write that is safe to repeat")

        self.assertRaises(TypeError, recipe.run_once, "order-17", pay)

        self.assertEqual(list(recipe.db.keys("example/bank/")), [])

    def test_a_batch_with_a_marker_happens_once_although_curl_repeats_it(self):
        """The recipe's command deposits 100 under the id deposit-18, and prints the last status.
        A 412 means that an earlier try has written the id's marker."""
        require_program("curl")
        proxy = self.enterContext(LossyProxy(self.daemon.port))
        bank = self.load_recipe("A transfer between two balances")
        command = self.recipe("A write that is safe to repeat")[1]
        self.write_netrc()
        proxy.lose_next(b"POST /kv/batch")

        after_a_loss = self.shell(command.replace(self.env["VARVE_URL"], proxy.url))
        with_another_id = self.shell(command.replace("deposit-18", "deposit-19"))

        self.assertEqual((after_a_loss.split()[-1], with_another_id.split()[-1]), ("412", "200"))
        self.assertEqual(bank.total("ada"), 200)  # each of the two ids deposits 100
        self.assertIsNotNone(bank.db.get("example/bank/done/deposit-18").expires_at)

    def test_curl_repeats_a_batch_with_a_marker_after_a_503_with_a_body(self):
        """It would fail instead if the recipe had --output /dev/null."""
        require_program("curl")
        proxy = self.enterContext(LossyProxy(self.daemon.port))
        bank = self.load_recipe("A transfer between two balances")
        command = self.recipe("A write that is safe to repeat")[1]
        self.write_netrc()
        proxy.refuse_next(b"POST /kv/batch")

        printed = self.shell(command.replace(self.env["VARVE_URL"], proxy.url))

        self.assertEqual((printed.split()[-1], proxy.marks_to_refuse), ("200", []))
        self.assertEqual(bank.total("ada"), 100)  # the recipe's deposit

    def test_the_job_queue_finishes_all_jobs_although_a_worker_dies_in_the_middle_of_one(self):
        jobs, exit_in_job = 12, 7
        # The dead worker's claim on its job expires after this ttl.
        program = self.recipe("A job queue")[0].replace("ttl=15", "ttl=2")
        program += "RETRY_DELAY_S = 1\n"
        self.addCleanup(self.shell, "varve del --prefix example/jobs/ --yes")
        submits_and_dies = (
            "for i in range(%d): submit(str(i))\n"
            "import os; work(lambda job: os._exit(%d))" % (jobs, exit_in_job)
        )
        first_worker = self.start(sys.executable, "-c", program + submits_and_dies)
        self.assertEqual(first_worker.wait(), exit_in_job)

        for _ in range(2):
            self.start_while_server_is_down(program + "work(str.upper)")

        self.daemon.until(lambda: self.count_keys("example/jobs/todo/") == 0)
        self.assertEqual(self.count_keys("example/jobs/done/"), jobs)

    def test_bad_jobs_do_not_stop_a_worker(self):
        """The worker multiplies a number by 6. One job is no number, and one not even text. The
        recipe tries each three times, and then moves it to jobs/failed/."""
        program = self.recipe("A job queue")[0].replace("ttl=15", "ttl=3600")
        self.addCleanup(self.shell, "varve del --prefix example/jobs/ --yes")
        self.write(
            "worker.py",
            program
            + """
RETRY_DELAY_S = 0.01
for job in ("bad", b"\\xff", "7"): submit(job)
while names("todo"): work_once(lambda job: str(int(job) * 6))
print(sorted((item.key.split("/")[2], item.value) for item in db.range("example/jobs/")))""",
        )

        output = self.shell(sys.executable + " worker.py")

        self.assertIn(str([("done", b"42"), ("failed", b"bad"), ("failed", b"\xff")]), output)
        self.assertEqual(output.count("has failed"), 2 * 3)  # each try of the two is logged

    def test_failed_jobs_wait_and_do_not_block_newer_ones(self):
        """More jobs fail than a worker chooses from at a time."""
        bad_jobs, tried = 60, []

        def handle(job):
            tried.append(job)
            return str(int(job))

        recipe = self.load_recipe("A job queue")
        recipe.run.__globals__["RETRY_DELAY_S"] = 3600  # outlasts a slow test
        jobs = ["bad %d" % number for number in range(bad_jobs)] + ["7"]
        for job in jobs:
            recipe.submit(job)

        while recipe.work_once(handle):
            pass

        self.assertCountEqual(tried, jobs)
        self.assertEqual((len(recipe.names("todo")), len(recipe.names("done"))), (bad_jobs, 1))

    def test_worker_does_not_try_to_lock_claimed_jobs(self):
        """Other workers have claimed all jobs but the newest."""
        claimed_jobs = 60
        recipe = self.load_recipe("A job queue")
        for _ in range(claimed_jobs):
            recipe.submit("claimed")
        for name in recipe.names("todo"):
            recipe.db.put("example/jobs/claims/" + name, "another worker")
        recipe.submit("free")

        with unittest.mock.patch.object(recipe.db, "lock", wraps=recipe.db.lock) as lock:
            recipe.work_once(str.upper)

        self.assertEqual(lock.call_count, 1)
        self.assertEqual([item.text for item in recipe.db.range("example/jobs/done/")], ["FREE"])

    def test_concurrent_workers_run_each_job_once(self):
        def drain(_):
            while recipe.work_once(handled.append):
                pass

        recipe = self.load_recipe("A job queue")
        jobs, handled, workers = [str(number) for number in range(100)], [], 8
        for job in jobs:
            recipe.submit(job)

        with concurrent.futures.ThreadPoolExecutor(workers) as pool:
            list(pool.map(drain, range(workers)))

        self.assertCountEqual(handled, jobs)
        self.assertEqual(self.count_keys("example/jobs/"), len(jobs))  # only the results are left

    def test_a_cron_job_runs_on_only_one_of_several_machines_and_fails_on_none(self):
        line = self.recipe("A cron job on several machines")[0]
        *_schedule, command = line.split(maxsplit=5)
        command = command.replace("1m", "1h")  # the lock must outlast a slow test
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
            process = subprocess.Popen(
                [sys.executable, "-m", module, *args],
                cwd=self.home,
                env=self.env,
                stdin=listener,
                start_new_session=True,
            )
        self.enterContext(process)
        self.addCleanup(os.killpg, process.pid, signal.SIGKILL)

        def post(path):
            connection = http.client.HTTPConnection(*address, timeout=WAIT_TIMEOUT_S)
            with contextlib.closing(connection):
                connection.request("POST", path)
                return connection.getresponse().status

        return post

    def assert_all_succeed_through_a_restart(self, post, paths):
        """Posts to the paths concurrently, and to half of them while the store restarts."""
        half = len(paths) // 2
        with concurrent.futures.ThreadPoolExecutor(10) as pool:
            before = list(pool.map(post, paths[:half]))
            self.daemon.stop()
            during = pool.map(post, paths[half:])
            self.daemon.start()
            self.assertEqual([*before, *during], [200] * len(paths))

    def assert_shop_closes_when_its_flag_is_set(self, post):
        self.request("PUT", "example/shop/flags/closed", b"")
        self.addCleanup(self.request, "DELETE", "example/shop/flags/closed")
        until(lambda: post("/carts/eve/tea") == 403)

    def test_the_fastapi_service_loses_no_product_of_a_cart_when_the_store_restarts(self):
        """The recipe's POST /carts/USER/PRODUCT adds to a list in one key. It responds with 403
        while its mirror of the feature flags has the key shop/flags/closed."""
        require_module("fastapi")
        program = self.recipe("A FastAPI service")[0]
        self.write("shop.py", program.replace("connect()", "connect(timeout=60)"))
        post = self.serve("uvicorn", "--fd=0", "shop:app")
        products = [str(number) for number in range(40)]

        self.assert_all_succeed_through_a_restart(post, ["/carts/ada/" + one for one in products])

        self.assertCountEqual(self.request("GET", "example/shop/carts/ada").json(), products)
        self.assert_shop_closes_when_its_flag_is_set(post)

    def test_fastapi_starts_again_in_each_test(self):
        """`with TestClient(app)` runs the lifespan like this, each time on a new event loop."""
        require_module("fastapi")
        self.write(
            "twice.py",
            self.recipe("A FastAPI service")[0]
            + """
import asyncio

async def test():
    async with lifespan(app):
        await add_to_cart("twice", "tea")

asyncio.run(test())
asyncio.run(test())""",
        )

        self.shell(sys.executable + " twice.py")

        self.assertEqual(self.request("GET", "example/shop/carts/twice").json(), ["tea", "tea"])

    def test_workers_that_gunicorn_forks_can_use_a_client_and_a_mirror_from_before(self):
        """Each request to the application counts a visit, under a lock."""
        self.use_token("example")
        self.write("shop.py", APP_THAT_COUNTS_VISITS)
        post = self.serve("gunicorn", "--bind=fd://0", "--preload", "--workers=3", "shop:app")
        paths = ["/carts/ada/%d" % number for number in range(40)]

        self.assert_all_succeed_through_a_restart(post, paths)

        self.assertEqual(int(self.request("GET", "example/shop/visits").body), len(paths))
        self.assert_shop_closes_when_its_flag_is_set(post)

    def test_a_page_shows_its_button_only_while_the_feature_flag_is_on(self):
        page, turn_on = self.recipe("Feature flags in a browser")
        self.write(self.pages + "/index.html", page)
        os.symlink(TOP / "api/clients/js/src", self.pages + "/varve")
        browser = Browser()
        self.addCleanup(browser.close)
        tab = Tab(browser)
        is_hidden = "document.querySelector('button').hidden"

        # The page opens while the server is down.
        self.daemon.stop()
        tab.open(self.site.origin)
        self.daemon.start()

        self.shell(turn_on)
        tab.until(is_hidden + " == false")
        self.shell("varve del --prefix example/flags/ --yes")
        tab.until(is_hidden + " == true")

        # A flag also turns off when it expires.
        self.shell(turn_on)
        tab.until(is_hidden + " == false")
        self.shell(turn_on.strip() + " --ttl 300ms")
        tab.until(is_hidden + " == true")
