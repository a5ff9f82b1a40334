// The twin of holder.py.

import { appendFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";

import * as varve from "../../api/clients/js/src/index.js";

const [key, ttl, journal] = process.argv.slice(2);
const note = (...words) => appendFileSync(journal, words.join(" ") + "\n");

async function work(lock) {
  // A few holders keep the lock for so long that they have to renew it.
  for (let steps = Math.random() < 0.03 ? 30 : 2; steps > 0; steps--) {
    const now = Date.now() / 1000;
    lock.signal.throwIfAborted();
    note("works", lock.revision, now, process.pid, "js");

    await sleep(50);
    try {
      await lock.batch().put(`${key}/result`, `${lock.revision} ${lock.id}`).commit();
    } catch (error) {
      if (!(error instanceof varve.LockLostError)) throw error;
      note("refused", lock.revision);
    }
  }
}

const temporary = [varve.LockLostError, varve.UnavailableError, varve.OutcomeUnknownError];
const db = varve.connect(undefined, { timeoutMs: 2000 });
while (true) {
  await db.lock(key, work, { ttlMs: ttl * 1000 }).catch((error) => {
    if (!temporary.some((kind) => error instanceof kind)) throw error;
  });
}
