// Gives driver.js a command for each line of standard input, in Node, Deno or Bun.

import { createInterface } from "node:readline";

import { perform } from "./driver.js";

for await (const line of createInterface(process.stdin)) {
  process.stdout.write((await perform(line)) + "\n");
}
process.exit();
