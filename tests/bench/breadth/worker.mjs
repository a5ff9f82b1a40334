// The worker for JavaScript: node worker.mjs LIBRARY. clients.py describes its protocol. Each
// method of a store returns the bytes of the values that it has read or written, or else the number
// of keys or changes.

import { randomBytes } from "node:crypto";
import http from "node:http";
import https from "node:https";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { pathToFileURL } from "node:url";

const { BENCH_URL: url, BENCH_TOKEN: token, BENCH_CLIENT: client } = process.env;
const PAGE = 1000;

const sum = (numbers) => numbers.reduce((total, number) => total + number, 0);

async function varveStore() {
  const { connect } = await import(pathToFileURL(client));
  const db = connect(url, { token: token || undefined });
  return {
    get: async (key) => (await db.get(key)).value.length,
    async put(key, value) {
      await db.put(key, value);
      return value.length;
    },
    getMany: async (keys) => sum((await db.getMany(keys)).map((item) => item.value.length)),
    async putMany(keys, value) {
      const batch = db.batch();
      for (const key of keys) batch.put(key, value);
      await batch.commit();
      return keys.length * value.length;
    },
    async range(prefix) {
      let size = 0;
      for await (const item of db.range({ prefix })) size += item.value.length;
      return size;
    },
    async keys(prefix) {
      let count = 0;
      for await (const _ of db.keys({ prefix })) count++;
      return count;
    },
    async watch(prefix, since, count) {
      let seen = 0;
      for await (const commit of db.watch(prefix, { since })) {
        seen += commit.changes.length;
        if (seen >= count) break;
      }
      return seen;
    },
    async echo(key, value, times) {
      let seen = 0;
      for await (const commit of db.watch(key)) {
        seen += commit.changes.length; // the first commit only says that the watch has begun
        if (seen >= times) break;
        await db.put(key, value);
      }
      return seen;
    },
  };
}

/** The cheapest requests that do the job, with nothing but Node's own modules. */
function floorStore() {
  const { protocol, hostname, port } = new URL(url);
  const transport = protocol === "https:" ? https : http;
  const agent = new transport.Agent({ keepAlive: true });
  const headers = token ? { Authorization: `Bearer ${token}` } : {};

  function request(method, path, body) {
    return new Promise((resolve, reject) => {
      const outgoing = transport.request({ hostname, port, method, path, headers, agent });
      outgoing.on("error", reject).on("response", (response) => {
        const chunks = [];
        response.on("data", (chunk) => chunks.push(chunk));
        response.on("end", () => {
          if (response.statusCode === 200) resolve(Buffer.concat(chunks));
          else reject(new Error(`${response.statusCode}: ${Buffer.concat(chunks)}`));
        });
      });
      outgoing.end(body);
    });
  }

  async function addUpPages(prefix, options, measure) {
    let total = 0;
    for (let start = `prefix=${encodeURI(prefix)}`; start;) {
      const page = JSON.parse(await request("GET", `/kv/range?${start}&limit=${PAGE}${options}`));
      total += measure(page.items);
      start = page.next_cursor && `cursor=${page.next_cursor}`;
    }
    return total;
  }

  const batch = async (ops) =>
    JSON.parse(await request("POST", "/kv/batch", JSON.stringify({ ops }))).results;
  const valueBytes = (items) => sum(items.map((item) => Buffer.from(item.value, "base64").length));
  return {
    get: async (key) => (await request("GET", `/raw/${encodeURI(key)}`)).length,
    async put(key, value) {
      await request("PUT", `/raw/${encodeURI(key)}`, value);
      return value.length;
    },
    getMany: async (keys) => valueBytes(await batch(keys.map((key) => ({ op: "get", key })))),
    async putMany(keys, value) {
      await batch(keys.map((key) => ({ op: "put", key, value: value.toString("base64") })));
      return keys.length * value.length;
    },
    range: (prefix) => addUpPages(prefix, "", valueBytes),
    keys: (prefix) => addUpPages(prefix, "&keys_only=true", (items) => items.length),
  };
}

function redisStore() {
  const Redis = createRequire(import.meta.url)("ioredis"); // unlike import, this uses NODE_PATH
  const db = new Redis(url);

  async function getMany(keys) {
    return keys.length && sum((await db.mgetBuffer(keys)).map((value) => value.length));
  }

  async function addUpPages(prefix, measure) {
    let total = 0;
    for await (const keys of db.scanStream({ match: `${prefix}*`, count: PAGE })) {
      total += await measure(keys);
    }
    return total;
  }

  return {
    get: async (key) => (await db.getBuffer(key)).length,
    async put(key, value) {
      await db.set(key, value);
      return value.length;
    },
    getMany,
    async putMany(keys, value) {
      await db.mset(keys.flatMap((key) => [key, value]));
      return keys.length * value.length;
    },
    range: (prefix) => addUpPages(prefix, getMany),
    keys: (prefix) => addUpPages(prefix, (keys) => keys.length),
    async watch(prefix, since, count) {
      let seen = 0;
      for (let position = since; seen < count;) {
        const [[, entries]] = await db.xread("COUNT", PAGE, "STREAMS", prefix, position);
        seen += entries.length;
        position = entries.at(-1)[0];
      }
      return seen;
    },
  };
}

/** Returns a function that does the nth repetition, or undefined if the store can't. */
function repetitionOf(store, operation, job) {
  const key = (n) => job.prefix + String((n * 997) % job.keyCount).padStart(6, "0");
  const keys = (n, size) => Array.from({ length: size }, (_, index) => key(n * size + index));
  const repetitions = {
    get: (n) => store.get(key(n)),
    put: (n) => store.put(key(n), job.value),
    get_32: async (n) => sum(await Promise.all(keys(n, 32).map(store.get))),
    get_100: (n) => store.getMany(keys(n, 100)),
    put_100: (n) => store.putMany(keys(n, 100), job.value),
    range: () => store.range(job.prefix),
    keys: () => store.keys(job.prefix),
    watch: store.watch && (() => store.watch(job.prefix, job.position, job.keyCount)),
    echo: store.echo && ((n) => (n === 0 ? store.echo(key(0), job.value, job.times) : 0)),
  };
  return repetitions[operation];
}

const store = await { varve: varveStore, floor: floorStore, redis: redisStore }[process.argv[2]]();
for await (const line of createInterface({ input: process.stdin })) {
  const [operation, times, prefix, keyCount, valueBytes, position] = line.split(" ");
  const value = Buffer.from(randomBytes(valueBytes / 2).toString("hex"));
  const job = { times: Number(times), prefix, keyCount: Number(keyCount), value, position };
  const repeat = repetitionOf(store, operation, job);

  let total = 0;
  for (let n = 0; repeat && n < job.times; n++) total += await repeat(n);
  console.log(repeat ? String(total) : "unsupported");
}
