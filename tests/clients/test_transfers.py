"""Transactions are serializable: sixteen workers in all three clients make random transfers between
twenty balances, and add them all up, while servers fail. teller.py describes a transfer.

The variable CLIENTS names another copy of api/clients for the workers, such as one with a bug."""

import collections
import os
import pathlib
import random
import signal
import subprocess
import sys
import tempfile
import unittest

import pytest

from cluster import LONG_TIMEOUTS, open_site
from drivers import HERE, TOP, ChromiumDriver, varve
from harness import (
    WAIT_TIMEOUT_S,
    Daemon,
    budget_choose,
    clean_env,
    require_module,
    require_program,
    until,
)
from lossy import LossyProxy
from processes import read_journal, start_process

pytestmark = pytest.mark.integration

CLIENTS = os.environ.get("CLIENTS", str(TOP / "api/clients"))
WORKERS = {"python": 5, "asyncio": 5, "js": 6}
ACCOUNTS, OPENING_BALANCE = 20, 1000
TOTAL = ACCOUNTS * OPENING_BALANCE

# What each client must complete before and after each fault.
TRANSFERS_PER_ROUND, AUDITS_PER_ROUND = 20, 3


class Bank(unittest.TestCase):
    def open_bank(self, db):
        self.db = self.enterContext(db)
        self.beginning = next(db.watch("bank/")).position
        with db.batch() as batch:
            for account in range(ACCOUNTS):
                batch.put_json("bank/balances/%02d" % account, OPENING_BALANCE)

    def open_bank_and_start_workers(self, db, variables):
        """Writes the opening balances, and starts the workers with these variables."""
        require_program("node")
        require_module("httptools")
        self.open_bank(db)

        self.journal = pathlib.Path(self.enterContext(tempfile.NamedTemporaryFile()).name)
        variables = {"CLIENTS": CLIENTS, "PYTHONPATH": CLIENTS + "/python/src", **variables}
        self.tellers = {kind: self.start_teller(kind, variables) for kind in WORKERS}

    def start_teller(self, kind, variables):
        program = [sys.executable, HERE / "teller.py"]
        if kind == "js":
            program = ["node", "--no-warnings", HERE / "node_teller.js"]
        env = clean_env({"TELLER_SEED": str(random.getrandbits(32)), **variables})
        return start_process(
            self,
            [*program, kind, str(WORKERS[kind]), self.journal],
            env=env,
            stdin=subprocess.DEVNULL,
        )

    def lines(self):
        return read_journal(self.journal)

    def await_transfers_and_audits(self):
        """Waits until each client has done its share."""

        def has_done_its_share(kind, lines):
            transfers = sum(line[0] == kind and line[-1] == "done" for line in lines)
            audits = sum(line[:2] == [kind, "audit"] for line in lines)
            return transfers >= TRANSFERS_PER_ROUND and audits >= AUDITS_PER_ROUND

        def have_all_done_their_share():
            lines = self.lines()[begun:]
            for kind, teller in self.tellers.items():
                self.assertIsNone(teller.poll(), kind + " has exited")

            # The transfers of a fast client could make all audits of a slow one conflict.
            ahead = [kind for kind in WORKERS if has_done_its_share(kind, lines)]
            for kind in ahead:
                self.tellers[kind].send_signal(signal.SIGSTOP)
            return len(ahead) == len(WORKERS)

        begun = len(self.lines())
        try:
            until(have_all_done_their_share, "each client completes transfers and audits")
        finally:  # shows which client is behind, and why
            print(collections.Counter((kind, rest[-1]) for kind, *rest in self.lines()[begun:]))
        for teller in self.tellers.values():
            teller.send_signal(signal.SIGCONT)

    def close_bank(self):
        """Stops the workers, and returns each commit since the opening."""
        self.await_transfers_and_audits()
        for teller in self.tellers.values():
            teller.kill()
            teller.wait()
        return self.read_commits()

    def read_commits(self):
        last_revision = self.db.put("bank/closed", "")
        commits = []
        for commit in self.db.watch("bank/", since=self.beginning):
            self.assertFalse(commit.reset)
            if commit.revision == last_revision:
                return commits
            commits.append(commit)

    def assert_serializable(self, commits):
        """Each audit and each commit shows the same total, and no pair of partners is overdrawn."""
        totals = [(kind, int(rest[0])) for kind, what, *rest in self.lines() if what == "audit"]
        self.assertEqual([one for one in totals if one[1] != TOTAL], [], "audits saw a mixed state")

        balances, receipts = [0] * ACCOUNTS, collections.Counter()
        for commit in commits:
            for change in commit.changes:
                _, folder, name = change.key.split("/")
                if folder == "balances":
                    balances[int(name)] = change.json()
                else:
                    receipts[name] += 1
            self.assertEqual(sum(balances), TOTAL, commit)
            of_partners = map(sum, zip(balances[::2], balances[1::2]))
            self.assertGreaterEqual(min(of_partners), 0, ("write skew", commit))

        # A transfer has happened as often as its client has said.
        allowed_receipts = {"done": [1], "unknown": [0, 1], "refused": [0]}
        transfers = [rest for _, what, *rest in self.lines() if what == "transfer"]
        for name, outcome in transfers:
            self.assertIn(receipts[name], allowed_receipts[outcome], (name, outcome))
        print(len(totals), "audits; transfers:", dict(collections.Counter(o for _, o in transfers)))


class OneServer(Bank):
    env = None

    @pytest.mark.gate
    def test_transfers_are_serializable_through_restarts(self):
        """Workers in all three clients move money between accounts. The total never changes, no
        transfer overdraws, and each has happened as often as its client has said."""
        daemon = Daemon(["--changes-keep=1d"], self.env)  # all changes are read at the end
        self.addCleanup(daemon.remove)
        db = varve.connect(daemon.start().url, timeout=WAIT_TIMEOUT_S)
        self.open_bank_and_start_workers(db, {"VARVE_URL": daemon.url})

        for end_server in [daemon.kill, daemon.stop] * budget_choose(1, 1, 100):
            self.await_transfers_and_audits()
            end_server()
            daemon.start()

        self.assert_serializable(self.close_bank())


class OneServerWithEightLoops(OneServer):
    env = {"VARVE_HTTP_THREADS": "8"}


class InChromium(Bank):
    # The workers of one client take turns. Several clients also have conflicts at the server.
    START_FOUR_CLIENTS_OF_FOUR_WORKERS = """(async () => {
        const varve = await import("/api/clients/js/src/index.js");
        const { runWorkers } = await import("./teller.js");
        globalThis.journal = [];
        const note = (...words) => journal.push(["chromium", ...words]);
        for (let client = 0; client < 4; client++) {
          runWorkers(4, { varve, note, db: varve.connect("%s", { receiptPrefix: "commits/" }) });
        }
    })()"""

    def lines(self):
        return self.noted

    def test_transfers_with_receipts_are_serializable_although_responses_are_lost(self):
        """Chromium resends a commit whose response is lost. That must not repeat the transfer."""

        def has_done_enough():
            self.noted = driver.tab.run("journal")
            self.assertEqual(driver.tab.faults, [])
            return sum(line[-1] == "done" for line in self.noted) >= budget_choose(200, 200, 3000)

        driver = ChromiumDriver()
        self.addCleanup(driver.close)
        daemon = Daemon(["--changes-keep=1d", "--cors-origins", driver.site.origin])
        self.addCleanup(daemon.remove)
        self.open_bank(varve.connect(daemon.start().url, timeout=WAIT_TIMEOUT_S))
        proxy = self.enterContext(LossyProxy(daemon.port))
        proxy.share_to_lose = 1 / 10

        driver.tab.run(self.START_FOUR_CLIENTS_OF_FOUR_WORKERS % proxy.url)
        until(has_done_enough, "the page completes its transfers")

        self.assert_serializable(self.read_commits())
        commits = [sent for sent in proxy.sent if b'"put"' in sent]
        self.assertLess(len(set(commits)), len(commits), "Chromium has resent no commit")


class ThreeNodes(Bank):
    @pytest.mark.races_timer  # on a crowded machine, most audits exceed the workers' timeout
    def test_transfers_are_serializable_through_kills_of_the_leader(self):
        """Workers in all three clients move money between accounts. The total never changes, no
        transfer overdraws, and each has happened as often as its client has said."""

        def find_leader():
            return next((machine for machine in group.machines if machine.member.is_leader()), None)

        site = open_site(self)
        group = site.group("bank", http_threads=1, changes_keep="1d", **LONG_TIMEOUTS).start()
        urls = [node.address_url for node in group.nodes]
        db = varve.connect(urls, token=site.token, ssl_context=site.tls, timeout=WAIT_TIMEOUT_S)
        self.open_bank_and_start_workers(
            db,
            {
                "VARVE_URL": ",".join(urls),
                "VARVE_CLIENT_TOKEN": site.token,
                "VARVE_CACERT": site.ca_file,
                "NODE_EXTRA_CA_CERTS": site.ca_file,
            },
        )

        for _ in range(budget_choose(1, 3, 50)):
            self.await_transfers_and_audits()
            leader = until(find_leader, "etcd has a leader")
            leader.kill()
            self.await_transfers_and_audits()
            leader.start()
            leader.node.wait_ready()

        self.assert_serializable(self.close_bank())
