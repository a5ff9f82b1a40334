import { Batch } from "./batch.js";
import {
  decodeKey,
  encodeBounds,
  encodeKey,
  encodeTtl,
  refuseOptions,
  toBytes,
  toExactText,
} from "./encoding.js";
import { Item } from "./item.js";
import { hold } from "./lock.js";
import { ignoreNotFound, Transport } from "./transport.js";
import { watch } from "./watch.js";

/** @import { Bounds, Data } from "./encoding.js" */
/** @import { Lock, LockOptions } from "./lock.js" */
/** @import { WatchOptions } from "./watch.js" */

/**
 * @typedef {object} ConnectOptions
 * @property {string} [token] In Node, by default `$VARVE_CLIENT_TOKEN`.
 * @property {number} [timeoutMs] How long a node may be silent, and how long a busy one is asked
 *   again. The default is 15,000. For slow links it grows by 1,000 for each 32 KB that are sent.
 * @property {boolean} [insecure] Allow the token to go to another machine over http://.
 * @property {typeof fetch} [fetch] In place of the global one.
 */

/**
 * @typedef {object} PutOptions
 * @property {number} [ttlMs] Without it, the key never expires.
 * @property {boolean} [ifAbsent] Write only if there is no such key.
 * @property {number} [ifRevision] Write only if the key has this revision; 0 stands for absent.
 * @property {boolean} [sync] False: do not wait for stable storage.
 */

/** @typedef {Bounds & { reverse?: boolean, limit?: number, signal?: AbortSignal }} RangeOptions */

const PAGE_ITEMS = 1000;
const COUNT_WAIT_MS = 3_600_000; // a count takes as long as its range is large

/**
 * Returns a client. It has nothing to close.
 * @param {string | readonly string[]} [urls] A server, or the nodes of a cluster, as an array or
 *   with commas between them. By default `$VARVE_URL`, or http://127.0.0.1:7070.
 * @param {ConnectOptions} [options]
 */
export function connect(urls, options = {}) {
  /** @type {Record<string, string | undefined>} */
  const env = Reflect.get(globalThis, "process")?.env ?? {};
  urls ??= env.VARVE_URL ?? "http://127.0.0.1:7070";
  if (urls.length === 0) throw new TypeError("There is no URL");

  const token = options.token ?? env.VARVE_CLIENT_TOKEN;
  if (token !== undefined && !/^[!-~]+$/.test(token)) {
    throw new TypeError("The token is empty, or has blanks or other characters than ASCII");
  }
  const nodes = typeof urls === "string" ? urls.split(",") : urls;
  return new Client(new Transport(nodes, { ...options, token }));
}

/**
 * A client of one store. Get one from `connect`.
 *
 * Any call may reject with a `RefusedError` or an `UnavailableError`, and any write also with an
 * `OutcomeUnknownError`. A write resolves to the revision of its commit.
 */
export class Client {
  #transport;

  /** @param {Transport} transport */
  constructor(transport) {
    this.#transport = transport;
  }

  /**
   * Resolves to the item, or to null if there is no such key.
   * @param {Data} key
   * @param {{ signal?: AbortSignal }} [options]
   */
  async get(key, { signal } = {}) {
    const reply = await this.#transport
      .send({ method: "GET", path: "/kv", params: { key64: encodeKey(key) }, signal })
      .catch(ignoreNotFound);
    return reply && new Item(reply.document);
  }

  /**
   * Writes a key. Rejects with a `ConflictError` if a condition fails.
   * @param {Data} key
   * @param {Data} value
   * @param {PutOptions} [options]
   */
  async put(key, value, { ttlMs, ifAbsent, ifRevision, sync, ...unknown } = {}) {
    refuseOptions(unknown);
    if (ifAbsent && ifRevision !== undefined) {
      throw new TypeError("ifAbsent and ifRevision cannot be combined");
    }
    const condition = conditionOf(ifAbsent ? 0 : ifRevision);
    const { revision } = await this.#transport.send({
      method: "PUT",
      path: "/kv",
      params: { key64: encodeKey(key), ...encodeTtl(ttlMs), sync },
      headers: { "Content-Type": "application/octet-stream", ...condition },
      body: toBytes(value),
    });
    return revision;
  }

  /**
   * Deletes a key, if it is there. Rejects with a `ConflictError` if the condition fails.
   * @param {Data} key
   * @param {Pick<PutOptions, "ifRevision" | "sync">} [options]
   */
  async delete(key, { ifRevision, sync, ...unknown } = {}) {
    refuseOptions(unknown);
    const { revision } = await this.#transport.send({
      method: "DELETE",
      path: "/kv",
      params: { key64: encodeKey(key), sync },
      headers: conditionOf(ifRevision),
    });
    return revision;
  }

  /**
   * Deletes all keys in a range. No bound may be empty or missing.
   * @param {Bounds} bounds
   */
  async deleteRange(bounds) {
    const params = encodeBounds(bounds);
    return (await this.#transport.send({ method: "DELETE", path: "/kv", params })).revision;
  }

  /**
   * Adds to a counter of 64 bits, and resolves to the sum. `ttlMs` applies only to a new counter.
   * @param {Data} key
   * @param {number | bigint} [by]
   * @param {{ ttlMs?: number }} [options]
   */
  async add(key, by, options) {
    const { sums } = await this.batch().add(key, by, options).commit();
    return /** @type {bigint} */ (sums[0]);
  }

  /**
   * Gives a key a new time to live, or none. Rejects with a `ConflictError` if it is absent.
   * @param {Data} key
   * @param {{ ttlMs?: number }} options
   */
  async touch(key, options) {
    return (await this.batch().touch(key, options).commit()).revision;
  }

  /**
   * Returns an empty batch.
   * @param {Pick<PutOptions, "sync">} [options]
   */
  batch({ sync } = {}) {
    return new Batch((request) => this.#transport.send(request), sync);
  }

  /**
   * Iterates over the items of a range, in order. They are fetched in pages, and each page shows
   * the store as it is at that time.
   * @param {RangeOptions} [options]
   */
  async *range(options = {}) {
    for await (const document of this.#scan(options, false)) yield new Item(document);
  }

  /**
   * Like `range`, without fetching the values. Throws a `TypeError` at a key that is not UTF-8.
   * @param {RangeOptions} [options]
   */
  async *keys(options = {}) {
    for await (const document of this.#scan(options, true)) yield toExactText(decodeKey(document));
  }

  /**
   * Resolves to the number of keys in a range.
   * @param {Bounds & { signal?: AbortSignal }} [options]
   * @returns {Promise<number>}
   */
  async count(options = {}) {
    const { document } = await this.#transport.send({
      method: "GET",
      path: "/kv/range",
      params: { ...encodeBounds(options), count_only: true },
      waitMs: COUNT_WAIT_MS,
      signal: options.signal,
    });
    return document.count;
  }

  /**
   * Iterates over all commits to keys with `prefix`, in order, each once.
   *
   * Without `since`, the first commit has `reset` set; with `initial`, it has the present keys.
   * Once the feed has begun, it resumes by itself after any outage. If the store no longer has the
   * changes since then, another such commit comes. Expiry is no commit.
   * @param {Data} [prefix]
   * @param {WatchOptions} [options]
   */
  watch(prefix = "", options = {}) {
    return watch(this.#transport, prefix, options);
  }

  /**
   * Waits for a lock, holds it while `work` runs, and resolves to the result of `work`. Once the
   * store has been reached, the wait outlasts any outage.
   *
   * Rejects with a `LockTimeoutError` if somebody else still has the lock after `timeoutMs`, or is
   * ahead in its queue, and with a `LockLostError` if it was lost while `work` ran. `lock.signal`
   * tells that earlier.
   * @template T
   * @param {string} key
   * @param {(lock: Lock) => T | Promise<T>} work
   * @param {LockOptions} [options]
   */
  lock(key, work, options = {}) {
    return hold(this, this.#transport, key, work, options);
  }

  /**
   * @param {RangeOptions} options
   * @param {boolean} keysOnly
   * @returns {AsyncGenerator<Record<string, any>, void, undefined>}
   */
  async *#scan(options, keysOnly) {
    const bounds = encodeBounds(options);
    const { reverse, signal } = options;
    let left = options.limit ?? Infinity;
    if (!(left >= 0)) throw new RangeError("limit must not be negative");

    /** @type {string | undefined} */
    let cursor;
    while (left > 0) {
      const limit = Math.min(left, PAGE_ITEMS);
      const params = { ...bounds, reverse, keys_only: keysOnly, limit, cursor };
      const { document: page } = await this.#transport.send(
        { method: "GET", path: "/kv/range", params, signal },
      );
      yield* page.items;
      if (!page.next_cursor) return;
      cursor = page.next_cursor;
      left -= page.items.length;
    }
  }
}

/**
 * @param {number | undefined} revision
 * @returns {Record<string, string>}
 */
function conditionOf(revision) {
  if (revision === undefined) return {};
  return revision === 0 ? { "If-None-Match": "*" } : { "If-Match": `"${revision}"` };
}
