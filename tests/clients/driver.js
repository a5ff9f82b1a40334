// The twin of PythonDriver in drivers.py, for Node, Deno, Bun and browsers.

import * as varve from "../../api/clients/js/src/index.js";

const TIMEOUT_MS = 80_000; // then a command counts as hung
const locks = {};
let db, feed, ending, copy, calls, seen, slow, held, lastTx, attempts, logged;

const binary = (bytes) => Array.from(bytes, (byte) => String.fromCharCode(byte)).join("");
const convert = (one) =>
  typeof one === "string" ? Uint8Array.from(one, (letter) => letter.charCodeAt(0)) : one;
const camel = (name) => name.replace(/_(.)/g, (_, letter) => letter.toUpperCase());

/** Gives options the names and the units that they have in JavaScript. */
function translate(options, each = (one) => one) {
  return Object.fromEntries(
    Object.entries(options).map(([name, one]) =>
      name === "ttl" || name === "timeout"
        ? [name + "Ms", one === null ? undefined : one * 1000]
        : [camel(name), each(one ?? undefined)],
    ),
  );
}

/** Calls a method of a client, a batch or a transaction, with arguments as they are in Python. */
function invoke(target, name, args, options) {
  const isBounds = ["range", "keys", "count", "delete_range"].includes(name);
  if (isBounds && args.length > 0) return invoke(target, name, [], { prefix: args[0], ...options });
  if (name === "touch" && options.ttl === null) options = { ttl: Infinity };
  const isOmitted = Object.keys(options).length === 0 && !isBounds;
  const rest = isOmitted ? [] : [translate(options, convert)];
  return target[camel(name)](...args.map(convert), ...rest);
}

/** Converts a result to what `plain` in drivers.py returns for it. */
async function plain(result) {
  if (result instanceof varve.Item) {
    return {
      key: binary(result.keyBytes),
      value: binary(result.value),
      revision: result.revision,
      modified_at: result.modifiedAt / 1000,
      expires_at: result.expiresAt && result.expiresAt / 1000,
    };
  }
  if (result instanceof varve.Folder) return { folder: binary(result.keyBytes) };
  if (Array.isArray(result)) return Promise.all(result.map(plain));
  if (result?.type === "put") return plain(result.item);
  if (result?.type === "delete") return { deleted: binary(result.keyBytes) };
  if (result?.type === "deleteRange") {
    const { start, end, has } = result;
    return { start, end, has_start: has(start), has_end: has(end) };
  }
  if (result?.changes) return { ...result, changes: await Promise.all(result.changes.map(plain)) };
  if (result?.sums) return { ...result, sums: result.sums.map(String) };
  if (result?.[Symbol.asyncIterator]) {
    const all = [];
    for await (const one of result) all.push(await plain(one));
    return all;
  }
  return result;
}

const commands = {
  connect([urls], options) {
    ending?.abort();
    ending = new AbortController();
    const passed = globalThis.process?.env.PASS_FETCH ? { fetch } : {};
    db = varve.connect(urls, { ...translate(options), ...passed });
  },
  begin_calls([count, name, ...args]) {
    calls = Promise.all(Array.from({ length: count }, () => call(name, args, {})));
    calls.catch(() => {}); // await_calls reports it
  },
  await_calls: () => calls,
  /** Runs the body of an async function that sees the client as `db`. */
  evaluate: ([body]) => new Function("db", `return (async () => { ${body} })()`)(db),
  increment_by_update: ([key], options) =>
    db.update(key, (item) => String((item?.json() ?? 0) + 1), translate(options)),
  update_to: ([key, value]) => db.update(key, () => value),
  begin_blocked_update: ([key], options) =>
    new Promise((hasBegun) => {
      slow = {};
      const mayEnd = new Promise((resolve) => (slow.end = resolve));
      slow.ended = db.update(
        key,
        async (item) => {
          hasBegun(true);
          await mayEnd;
          return String((item?.json() ?? 0) + 1);
        },
        translate(options),
      );
      slow.ended.catch(() => {}); // finish_blocked_update reports it
    }),
  finish_blocked_update() {
    slow.end();
    return slow.ended;
  },
  async count_tries_of_concurrent_updates([key, callers]) {
    let tries = 0;
    const increment = (item) => {
      tries++;
      return String((item?.json() ?? 0) + 1);
    };
    await Promise.all(Array.from({ length: callers }, () => db.update(key, increment)));
    return tries;
  },
  transaction([steps], options) {
    async function performStep(tx, name, args, options) {
      if (name === "throw") throw new RangeError("thrown by the function");
      const dueInAttempt = { once: 1, in_retry: 2, each_time: attempts };
      if (!(name in dueInAttempt)) return invoke(tx, name, args, options);
      if (dueInAttempt[name] === attempts) await call(args[0], args.slice(1), options);
    }

    attempts = 0;
    return db.transaction(
      async (tx) => {
        lastTx = tx;
        attempts++;
        const results = [];
        for (const step of steps) results.push(await performStep(tx, ...step));
        return results;
      },
      { ...translate(options), signal: ending.signal },
    );
  },
  put_by_transaction: ([key, value], options) =>
    db.transaction((tx) => tx.put(key, value), translate(options)),
  async count_commits_of_workers([keysByWorker, total]) {
    const commits = keysByWorker.map(() => 0);
    await Promise.all(
      keysByWorker.map(async (keys, worker) => {
        while (commits.reduce((sum, count) => sum + count) < total) {
          await db.transaction(async (tx) => {
            for (const key of keys) tx.putJson(key, ((await tx.get(key))?.json() ?? 0) + 1);
          });
          commits[worker]++;
        }
      }),
    );
    return commits;
  },
  attempts: () => attempts,
  async await_absence([key]) {
    while (await db.get(key)) await new Promise((resolve) => setTimeout(resolve, 20));
  },
  use_last_transaction: ([name, ...args]) => invoke(lastTx, name, args, {}),
  get_at_once: ([keys]) => db.transaction((tx) => Promise.all(keys.map((key) => tx.get(key)))),
  transaction_with_unawaited_get: ([key]) =>
    db.transaction((tx) => tx.put(key, tx.get(key) ? "found" : "absent")),
  /** The helper's key has been fetched before, so no request is under way at the end. */
  transaction_with_unawaited_helper: ([key]) =>
    db.transaction(async (tx) => {
      async function credit() {
        for (let reads = 0; reads < 20; reads++) await tx.get(key); // outlasts a few microtasks
        tx.put(key, "credit");
      }

      await tx.get(key);
      tx.put(key, "debit");
      credit().catch(() => {}); // an unhandled rejection would end the process
    }),
  transaction_with_generator: ([key, isAsync]) =>
    db.transaction(
      isAsync
        ? async function* (tx) {
            yield tx.put(key, "");
          }
        : function* (tx) {
            yield tx.put(key, "");
          },
    ),
  async mirror([prefix]) {
    const onChange = (mirror) => (seen = { stale: mirror.stale, keys: [...mirror.keys()] });
    copy = await db.mirror(prefix, { onChange, signal: ending.signal });
  },
  /** The callback parses the prefix's key, at once or in a promise. */
  async mirror_that_parses_json([prefix, isAsync]) {
    const parse = (mirror) => (seen = mirror.get(prefix).json());
    logged = [];
    console.error = (...parts) => logged.push(parts.join(" "));
    const onChange = isAsync ? async (mirror) => parse(mirror) : parse;
    copy = await db.mirror({ prefix, onChange, signal: ending.signal });
  },
  logged: () => logged,
  /** Makes a call, and returns what `JSON.stringify` makes of its result. */
  async stringified([name, ...args], options) {
    const result = await call(name, args, options);
    if (!result[Symbol.asyncIterator]) return JSON.stringify(result);
    const all = [];
    for await (const one of result) all.push(one);
    return JSON.stringify(all);
  },
  the_mirror: () => copy,
  add_and_describe_type: ([key, by]) => db.add(key, by).then((sum) => `${typeof sum} ${sum}`),
  async open_quiet_mirror([prefix]) {
    copy = await db.mirror(prefix, { signal: ending.signal });
  },
  mirror_size: () => copy.size,
  mirror_revision: () => copy.revision,
  async sizes_by_each_read([key]) {
    await commands.open_quiet_mirror([key]);
    const listed = (await db.range({ prefix: key }).next()).value;
    return [await db.get(key), listed, copy.get(key)].map((item) => item.value.length);
  },
  close_mirror: () => copy.close(),
  last_callback: () => seen,
  read_mirror: () => ({
    stale: copy.stale,
    values: Object.fromEntries([...copy].map(([key, item]) => [key, item.text()])),
  }),
  mirror_has: ([key]) => copy.has(key),
  batch([ops], { lock }) {
    const batch = lock ? locks[lock].held.batch() : db.batch();
    for (const op of ops) invoke(batch, ...op);
    return batch.commit();
  },
  async commit_twice([key]) {
    const batch = db.batch().add(key);
    await batch.commit();
    await batch.commit();
  },
  watch([prefix], options) {
    feed = db.watch(prefix, { ...options, signal: ending.signal });
  },
  watch_with_options_object(_, options) {
    feed = db.watch({ ...translate(options), signal: ending.signal });
  },
  next_commit: async () => (await feed.next()).value,
  begin_lock([name, key], options) {
    const state = (locks[name] = {});
    const ends = new Promise((resolve) => (state.end = resolve));
    state.entered = new Promise((resolve, reject) => {
      const work = (lock) => {
        state.held = lock;
        resolve(lock);
        return ends;
      };
      state.ended = db.lock(key, work, { ...translate(options), signal: ending.signal });
      state.ended.catch(reject);
    });
    state.entered.catch(() => {}); // await_lock reports it
  },
  async take_lock([key], options) {
    held = await db.lock(key, translate(options));
    return held.id;
  },
  release_lock: () => held.release(),
  abort_waits: () => ending.abort(),
  async await_lock([name]) {
    const { id, revision, signal } = await locks[name].entered;
    return { id, revision, lost: signal.aborted };
  },
  await_loss([name]) {
    const { signal } = locks[name].held;
    return signal.aborted || new Promise((resolve) => (signal.onabort = () => resolve(true)));
  },
  end_lock([name]) {
    locks[name].end();
    return locks[name].ended;
  },
};

const call = (name, args, options) =>
  name in commands ? commands[name](args, options) : invoke(db, name, args, options);

/** Runs a command, given as JSON. Returns JSON with its `result` or its `error`. */
export async function perform(line) {
  const [name, args, options] = JSON.parse(line);
  let timer;
  try {
    const result = await Promise.race([
      call(name, args, options),
      new Promise((_, reject) => (timer = setTimeout(reject, TIMEOUT_MS, new Error("it hangs")))),
    ]);
    return JSON.stringify({ result: await plain(result) });
  } catch (error) {
    const { message, code, revision } = error;
    const isUsageError = error instanceof TypeError || error instanceof RangeError;
    const kind = isUsageError ? "UsageError" : error.name.replace(/Error$/, "");
    const key = error.keyBytes && binary(error.keyBytes);
    return JSON.stringify({ error: { kind, message, code, revision, key } });
  } finally {
    clearTimeout(timer);
  }
}
