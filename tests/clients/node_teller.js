// Runs teller.js in Node, with the arguments of teller.py.

import { appendFileSync } from "node:fs";

import { runWorkers } from "./teller.js";

const varve = await import(`${process.env.CLIENTS}/js/src/index.js`);
const [kind, workers, journal] = process.argv.slice(2);

await runWorkers(Number(workers), {
  varve,
  db: varve.connect(undefined, { timeoutMs: 3000 }),
  note: (...words) => appendFileSync(journal, [kind, ...words].join(" ") + "\n"),
});
