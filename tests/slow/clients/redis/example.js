// Checks strings, scans and transactions with node-redis. The argument is varved's port.
const { deepStrictEqual: equal, rejects } = require("node:assert");
const { createClient, WatchError } = require("redis");

async function main() {
  const client = createClient({ url: `redis://127.0.0.1:${process.argv[2]}`, name: "example" });
  const other = client.duplicate();
  await Promise.all([client.connect(), other.connect()]);

  equal(await client.set("js/name", "Ada", { EX: 1000, NX: true }), "OK");
  equal(await client.mGet(["js/name", "js/none"]), ["Ada", null]);
  equal((await client.ttl("js/name")) > 0, true);
  await rejects(client.incr("js/name"), /not an integer/);

  const keys = Array.from({ length: 100 }, (_, n) => `js/page/${100 + n}`),
    found = [];
  await Promise.all(keys.map((key) => client.set(key, "x")));
  for await (const key of client.scanIterator({ MATCH: "js/page/*" })) found.push(key);
  equal(found.flat(), keys);

  equal(await client.multi().set("js/count", "1").incr("js/count").exec(), ["OK", 2]);
  await client.watch("js/count");
  await other.incr("js/count");
  await rejects(client.multi().set("js/count", "0").exec(), WatchError);
  equal(await client.get("js/count"), "3");
  await Promise.all([client.quit(), other.quit()]);
}

main();
