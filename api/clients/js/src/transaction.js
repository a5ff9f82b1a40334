// Transactions over several keys. `Client.transaction` documents them.
//
// They are optimistic: reads take no locks, and writes wait in memory. One batch then checks that
// all keys that were read still have their revisions, and applies the writes. So the function has
// seen exactly what the store held at the time of that batch, which makes them serializable.

import { batchRequest } from "./batch.js";
import { checkOptions, encodeKey, encodeTtl, encodeValue } from "./encoding.js";
import { allowManyListeners, IS_BROWSER, nextTask } from "./environment.js";
import { ConflictError, OutcomeUnknownError, UnavailableError } from "./errors.js";
import { Item } from "./item.js";
import { backoff, sleep } from "./transport.js";

/** @import { Data } from "./encoding.js" */
/** @import { Transport } from "./transport.js" */

/**
 * @typedef {object} Limits
 * @property {number} deadline By `performance.now`. No further attempt begins after it.
 * @property {AbortSignal} [signal]
 */

/** What the function of `Client.transaction` gets. It works only until that function ends. */
export class Transaction {
  #attempt;

  /** @param {Attempt} attempt */
  constructor(attempt) {
    this.#attempt = attempt;
  }

  /**
   * Resolves to the item, or to null if there is no such key. Each key is fetched only once, and
   * several calls may run at once. It sees this transaction's own writes; such an item has the
   * revision 0.
   * @param {Data} key
   */
  async get(key) {
    return this.#attempt.get(encodeKey(key));
  }

  /**
   * Writes a key at the commit. Without `ttlMs` it never expires, even if it did before.
   * @param {Data} key
   * @param {Data} value
   * @param {{ ttlMs?: number }} [options]
   */
  put(key, value, options = {}) {
    const expiry = encodeTtl(checkOptions(options, "ttlMs").ttlMs);
    this.#attempt.write({ op: "put", key64: encodeKey(key), value: encodeValue(value), ...expiry });
  }

  /**
   * Like `put`, with the value written as JSON.
   * @param {Data} key
   * @param {unknown} value
   * @param {{ ttlMs?: number }} [options]
   */
  putJson(key, value, options) {
    this.put(key, JSON.stringify(value), options);
  }

  /**
   * Deletes a key at the commit, if it is there.
   * @param {Data} key
   */
  delete(key) {
    if (arguments.length > 1) throw new TypeError("A delete has no options; get the key first");
    this.#attempt.write({ op: "delete", key64: encodeKey(key) });
  }
}

/** The reads and writes of one call of a transaction's function. All keys are in base64url. */
export class Attempt {
  #transport;
  #limits;
  /** The server's document for each key, or null. @type {Map<string, Promise<any>>} */
  #fetches = new Map();
  /** One for each fetch that has succeeded. @type {object[]} */
  #checks = [];
  /** The last operation on each key. @type {Map<string, Record<string, any>>} */
  #writes = new Map();
  #hasEnded = false;
  #wasUsedAfterEnd = false;

  /**
   * @param {Transport} transport
   * @param {Limits} limits
   */
  constructor(transport, limits) {
    this.#transport = transport;
    this.#limits = limits;
  }

  /** @param {string} key64 */
  async get(key64) {
    this.#requireOpen();
    const write = this.#writes.get(key64);
    if (write) return itemAfter(write);

    if (!this.#fetches.has(key64)) this.#fetches.set(key64, this.#fetch(key64));
    const document = await this.#fetches.get(key64);
    return document ? new Item(document) : null;
  }

  /** @param {Record<string, any>} op A line of a batch. */
  write(op) {
    this.#requireOpen();
    this.#writes.set(op.key64, op);
  }

  /**
   * Calls the user's function, and rejects if that has left work for later. A function that lacks
   * an `await` would otherwise commit only a part of its writes.
   * @template T
   * @param {(tx: Transaction) => T | Promise<T>} fn
   */
  async callToCompletion(fn) {
    const result = await fn(new Transaction(this));
    if (/Generator$/.test(Object(result)[Symbol.toStringTag])) {
      throw new TypeError("The transaction's function has returned a generator, which has not run");
    }

    this.#hasEnded = true;
    const isFetching = this.#checks.length < this.#fetches.size;
    await nextTask(); // a helper that nobody awaits shows itself by its next use of the transaction
    if (isFetching || this.#wasUsedAfterEnd) {
      throw new TypeError("The transaction's function has returned without awaiting all its work");
    }
    return result;
  }

  /**
   * Calls `fn`, and commits. Resolves to the failure of a check, or else to the result of `fn` and
   * the revision. Rejects with the error of `fn` only if the checks hold.
   * @template T
   * @param {(attempt: Attempt) => T | Promise<T>} fn
   */
  async run(fn) {
    let result;
    try {
      result = await fn(this);
    } catch (error) {
      this.#hasEnded = true;

      // Another attempt would repeat the write that `fn` has made by itself.
      if (error instanceof OutcomeUnknownError) throw error;

      // The error may come from values that never existed together.
      this.#writes.clear();
      const outcome = await this.#commit();
      if (outcome instanceof ConflictError) return outcome;
      throw error;
    }

    const outcome = await this.#commit();
    return outcome instanceof ConflictError ? outcome : { result, revision: outcome };
  }

  /** @param {string} key64 */
  async #fetch(key64) {
    try {
      const document = await this.#transport.readKey(key64, this.#limits);
      this.#checks.push({ op: "check", key64, revision: document?.revision ?? 0 });
      return document;
    } catch (error) {
      this.#fetches.delete(key64); // the function may catch this, and try again
      throw error;
    }
  }

  /** Sends the checks and the writes. Resolves to the revision, or to the failure of a check. */
  async #commit() {
    const lines = [...this.#checks, ...this.#writes.values()].map((op) => JSON.stringify(op));
    if (lines.length === 0) return 0;

    // The signal does not end a write that is in flight, whose outcome would then be unknown.
    const isReadOnly = this.#writes.size === 0;
    const options = { ...this.#limits, isReadOnly, isShielded: !isReadOnly };
    try {
      return (await this.#transport.send({ ...batchRequest(lines), ...options })).revision;
    } catch (cause) {
      if (!(cause instanceof ConflictError)) throw cause;

      // A browser repeats a request whose connection has broken, and does not say so.
      if (IS_BROWSER && !isReadOnly) {
        const message = `The key "${cause.key}" has changed, perhaps by this very commit`;
        throw new OutcomeUnknownError(message, { cause });
      }
      return cause;
    }
  }

  #requireOpen() {
    if (!this.#hasEnded) return;
    this.#wasUsedAfterEnd = true;
    throw new TypeError("A transaction works only until its function ends");
  }
}

/**
 * Returns what a put or a delete will leave. The revision is 0, as it is not known yet.
 * @param {Record<string, any>} op
 */
function itemAfter(op) {
  if (op.op === "delete") return null;
  const nowMs = Date.now();
  const expiresAtMs = "ttl_ms" in op ? nowMs + op.ttl_ms : 0;
  return new Item({ ...op, revision: 0, modified_at_ms: nowMs, expires_at_ms: expiresAtMs });
}

/**
 * Calls `fn` until an attempt has no conflict. Resolves to its result, and the commit's revision.
 * @template T
 * @param {Transport} transport
 * @param {(attempt: Attempt) => T | Promise<T>} fn
 * @param {Limits} limits
 */
export async function runTransaction(transport, fn, limits) {
  allowManyListeners(limits.signal);
  const nextPauseMs = backoff();
  while (true) {
    limits.signal?.throwIfAborted();
    const outcome = await new Attempt(transport, limits).run(fn);
    if (!(outcome instanceof ConflictError)) return outcome;

    const pauseMs = nextPauseMs();
    if (performance.now() + pauseMs >= limits.deadline) {
      const message = `Others have kept changing keys such as "${outcome.key}" until the timeout`;
      throw new UnavailableError(message, { cause: outcome });
    }
    await sleep(pauseMs, limits.signal);
  }
}
