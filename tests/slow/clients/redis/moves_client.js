// A client of moves.py, with ioredis or node-redis. For each line of its input it raises all its
// counters, checks the replies, and prints "ok".
const assert = require("node:assert");
const readline = require("node:readline");

const [port, count, name] = process.argv.slice(2);
const password = process.env.VARVE_CLIENT_TOKEN;

async function connect() {
  if (name === "ioredis") {
    return new (require("ioredis").Cluster)([{ host: "127.0.0.1", port: Number(port) }], {
      redisOptions: { password, tls: {} },
    });
  }
  const client = require("redis").createCluster({
    rootNodes: [{ url: `rediss://127.0.0.1:${port}` }],
    defaults: { password, socket: { tls: true } },
  });
  await client.connect();
  return client;
}

async function main() {
  const client = await connect();
  const keys = Array.from({ length: Number(count) }, (_, key) => `${name}:${key}`);
  let number = 0;
  for await (const _ of readline.createInterface({ input: process.stdin })) {
    number++;
    await Promise.all(
      keys.map(async (key) => {
        assert.strictEqual(await client.incr(key), number);
        assert.strictEqual(await client.get(key), String(number));
        const replies = await client.multi().incr(`{${key}}a`).incr(`{${key}}b`).exec();
        const reply = name === "ioredis" ? [null, number] : number;
        assert.deepStrictEqual(replies, [reply, reply]);
      }),
    );
    console.log("ok");
  }
  process.exit(0);
}

main().catch((error) => {
  console.error(name, error);
  process.exit(1);
});
