// The twin of teller.py, for browsers and for node_teller.js.

const ACCOUNTS = 20;
const AUDIT_SHARE = 0.2;

const randomInt = (limit) => Math.floor(Math.random() * limit);
const keyOf = (account) => `bank/balances/${String(account).padStart(2, "0")}`;
const readAll = (tx, keys) => Promise.all(keys.map(async (key) => (await tx.get(key)).json()));

async function audit({ varve, db, note }) {
  const keys = Array.from({ length: ACCOUNTS }, (_, account) => keyOf(account));
  try {
    const balances = await db.transaction((tx) => readAll(tx, keys));
    note(
      "audit",
      balances.reduce((sum, balance) => sum + balance),
    );
  } catch (error) {
    if (!(error instanceof varve.UnavailableError)) throw error;
  }
}

async function transfer({ varve, db, note }) {
  const id = `${randomInt(2 ** 48)}-${randomInt(2 ** 48)}`;
  const from = randomInt(ACCOUNTS);
  const to = ((from | 1) + 1 + randomInt(ACCOUNTS - 2)) % ACCOUNTS; // of any other partners
  const keys = [from, from ^ 1, to].map(keyOf);
  try {
    await db.transaction(async (tx) => {
      const [source, partner, target] = await readAll(tx, keys);
      const amount = Math.floor(((source + partner) * 2) / 3);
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

/** Never ends. `teller` has the module `varve`, a client `db`, and `note(...words)`. */
export function runWorkers(count, teller) {
  return Promise.all(
    Array.from({ length: count }, async () => {
      while (true) await (Math.random() < AUDIT_SHARE ? audit(teller) : transfer(teller));
    }),
  );
}
