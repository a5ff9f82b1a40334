// The twin of teller.py.

import { randomInt, randomUUID } from "node:crypto";
import { appendFileSync } from "node:fs";

const varve = await import(`${process.env.CLIENTS}/js/src/index.js`);

const ACCOUNTS = 20;
const AUDIT_SHARE = 0.2;

const [kind, workers, journal] = process.argv.slice(2);
const db = varve.connect(undefined, { timeoutMs: 3000 });

const note = (...words) => appendFileSync(journal, [kind, ...words].join(" ") + "\n");
const keyOf = (account) => `bank/balances/${String(account).padStart(2, "0")}`;
const readAll = (tx, keys) => Promise.all(keys.map(async (key) => (await tx.get(key)).json()));

async function audit() {
  const keys = Array.from({ length: ACCOUNTS }, (_, account) => keyOf(account));
  try {
    const balances = await db.transaction((tx) => readAll(tx, keys));
    note("audit", balances.reduce((sum, balance) => sum + balance));
  } catch (error) {
    if (!(error instanceof varve.UnavailableError)) throw error;
  }
}

async function transfer() {
  const id = randomUUID();
  const from = randomInt(ACCOUNTS);
  const to = ((from | 1) + randomInt(1, ACCOUNTS - 1)) % ACCOUNTS; // of any other partners
  const keys = [from, from ^ 1, to].map(keyOf);
  try {
    await db.transaction(async (tx) => {
      const [source, partner, target] = await readAll(tx, keys);
      const amount = Math.floor((source + partner) * 2 / 3);
      tx.putJson(keys[0], source - amount);
      tx.putJson(keys[2], target + amount);
      tx.put(`bank/receipts/${id}`, "");
    });
    note("transfer", id, "done");
  } catch (error) {
    if (error instanceof varve.OutcomeUnknownError) note("transfer", id, "unknown");
    else if (error instanceof varve.UnavailableError) note("transfer", id, "refused");
    else throw error;
  }
}

await Promise.all(Array.from({ length: workers }, async () => {
  while (true) await (Math.random() < AUDIT_SHARE ? audit() : transfer());
}));
