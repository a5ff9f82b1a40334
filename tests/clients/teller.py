"""Makes random transfers and audits until it is killed, for test_transfers.py. So does teller.js.

    teller.py python|asyncio WORKERS JOURNAL

It appends a line to the journal for each transaction: its kind of client, and then "audit TOTAL",
or "transfer ID OUTCOME".
"""

import asyncio
import contextlib
import os
import random
import sys
import threading
import uuid

import varve
import varve.aio

ACCOUNTS = 20
AUDIT_SHARE = 0.2
TIMEOUT_S = 3
OUTCOMES = {varve.OutcomeUnknown: "unknown", varve.Unavailable: "refused"}

kind, workers = sys.argv[1], int(sys.argv[2])
journal = os.open(sys.argv[3], os.O_WRONLY | os.O_APPEND)
random.seed(os.environ["TELLER_SEED"])


def note(*words):
    os.write(journal, " ".join(map(str, (kind, *words))).encode() + b"\n")


def key_of(account):
    return "bank/balances/%02d" % account


class Transfer:
    """The accounts 2n and 2n + 1 are partners. One may be overdrawn as far as the other covers it,
    so a transfer depends on the source's partner, which it only reads."""

    def __init__(self):
        source = random.randrange(ACCOUNTS)
        target = random.choice([other for other in range(ACCOUNTS) if other // 2 != source // 2])
        self.id = uuid.uuid4().hex
        self.keys = [key_of(source), key_of(source ^ 1), key_of(target)]

    def write(self, tx, items):
        # It takes more than half of what the partners have, so any write skew overdraws them.
        source, partner, target = (item.json() for item in items)
        amount = (source + partner) * 2 // 3
        tx.put_json(self.keys[0], source - amount)
        tx.put_json(self.keys[2], target + amount)
        tx.put("bank/receipts/" + self.id, "")

    @contextlib.contextmanager
    def noting_outcome(self):
        try:
            yield
            note("transfer", self.id, "done")
        except tuple(OUTCOMES) as error:
            note("transfer", self.id, OUTCOMES[type(error)])


def work(db):
    def audit(tx):
        return sum(tx.get(key_of(account)).json() for account in range(ACCOUNTS))

    def move(tx):
        transfer.write(tx, [tx.get(key) for key in transfer.keys])

    while True:
        if random.random() < AUDIT_SHARE:
            with contextlib.suppress(varve.Unavailable):
                note("audit", db.transaction(audit))
        else:
            with (transfer := Transfer()).noting_outcome():
                db.transaction(move)


async def work_async(db):
    async def audit(tx):
        items = await asyncio.gather(*(tx.get(key_of(account)) for account in range(ACCOUNTS)))
        return sum(item.json() for item in items)

    async def move(tx):
        transfer.write(tx, await asyncio.gather(*map(tx.get, transfer.keys)))

    while True:
        if random.random() < AUDIT_SHARE:
            with contextlib.suppress(varve.Unavailable):
                note("audit", await db.transaction(audit))
        else:
            with (transfer := Transfer()).noting_outcome():
                await db.transaction(move)


async def run_tasks():
    db = varve.aio.connect(timeout=TIMEOUT_S)
    await asyncio.gather(*(work_async(db) for _ in range(workers)))


def run_threads():
    def exit_with_error(failure):
        threading.__excepthook__(failure)
        os._exit(1)

    threading.excepthook = exit_with_error
    db = varve.connect(timeout=TIMEOUT_S)
    threads = [threading.Thread(target=work, args=(db,)) for _ in range(workers)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


if kind == "asyncio":
    asyncio.run(run_tasks())
else:
    run_threads()
