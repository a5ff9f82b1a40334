// The JavaScript rows of scaling.py. Prints the CPU time of one feature, in seconds.
//
//   node scaling.mjs FEATURE URL KEYS
//
// The server must have the keys user/00000000/name, user/00000001/name, and so on.
import { setTimeout as sleep } from "node:timers/promises";

import { connect } from "../../api/clients/js/src/index.js";

const BATCH_RANGES = 100; // the server's limit

const [feature, url, keysText] = process.argv.slice(2);
const keys = Number(keysText);
const db = connect(url);

/** @param {number} count */
function prefixes(count) {
  return Array.from({ length: count }, (_, number) => `user/${String(number).padStart(8, "0")}/`);
}

/** @param {() => Promise<unknown>} work */
async function printCost(work) {
  const before = process.cpuUsage();
  await work();
  const { user, system } = process.cpuUsage(before);
  console.log((user + system) / 1e6);
}

if (feature === "getMany") {
  const names = prefixes(keys).map((prefix) => `${prefix}name`);
  await printCost(() => db.getMany(names));
} else if (feature === "size") {
  const mirror = await db.mirror("user/");
  await printCost(async () => Array.from({ length: keys }, () => mirror.size));
  mirror.close();
} else {
  const mirror = await db.mirror("user/");
  const deleted = prefixes(Math.floor(keys / 30));
  await printCost(async () => {
    for (let first = 0; first < deleted.length; first += BATCH_RANGES) {
      const ops = deleted
        .slice(first, first + BATCH_RANGES)
        .map((prefix) => ({ op: "delete_range", prefix }));
      const response = await fetch(`${url}/kv/batch`, {
        method: "POST",
        headers: { "Content-Type": "application/json" },
        body: JSON.stringify({ ops }),
      });
      if (!response.ok) throw new Error(await response.text());
    }
    while (mirror.has(`${deleted.at(-1)}name`)) await sleep(20);
  });
  mirror.close();
}
process.exit(0);
