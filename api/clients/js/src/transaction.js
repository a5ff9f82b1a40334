// Transactions over several keys. `Client.transaction` documents them.
//
// They are optimistic: reads take no locks, and writes wait in memory. One batch then checks that
// all keys that were read still have their revisions, and applies the writes. So the function has
// seen exactly what the store held at the time of that batch, which makes them serializable.
//
// After a conflict, those of one client take turns. api/clients/DESIGN.md explains the design.

import { readSnapshot } from "./batch.js";
import { checkOptions, decodeKey, encodeKey, encodeTtl, encodeValue } from "./encoding.js";
import { nextTask } from "./environment.js";
import { ConflictError, OutcomeUnknownError, RefusedError, UnavailableError } from "./errors.js";
import { Item } from "./item.js";
import { stringifyJson } from "./json.js";
import { backoff, sleep } from "./transport.js";

/** @import { Committer } from "./committer.js" */
/** @import { Data } from "./encoding.js" */
/** @import { Transport } from "./transport.js" */
/** @import { Limits, Turns } from "./turns.js" */

/**
 * What the attempts of one transaction share.
 * @typedef {object} Context
 * @property {Transport} transport
 * @property {Limits} limits
 * @property {Committer} committer
 * @property {Turns} turns Those of the client's transactions that have had a conflict.
 */

/** The first may lose against a commit that was already in flight. */
const ATTEMPTS_PER_TURN = 2;
/** A turn lasts this much longer than its attempts are expected to. */
const TURN_SLACK_MS = 1000;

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
    this.put(key, stringifyJson(value), options);
  }

  /**
   * Deletes a key at the commit, if it is there.
   * @param {Data} key
   */
  delete(key) {
    if (arguments.length > 1) throw new TypeError("delete() takes no options; get the key first");
    this.#attempt.write({ op: "delete", key64: encodeKey(key) });
  }
}

/** The reads and writes of one call of a transaction's function. All keys are in base64url. */
export class Attempt {
  beganAt = performance.now();
  #context;
  /** The server's document for each key, or null. @type {Map<string, Promise<any>>} */
  #fetches = new Map();
  /** Such documents, all from one snapshot. @type {Map<string, any>} */
  #prefetched = new Map();
  /** One for each fetch that has succeeded. @type {Record<string, any>[]} */
  #checks = [];
  /** The last operation on each key. @type {Map<string, Record<string, any>>} */
  #writes = new Map();
  /** How many calls of `get` are waiting for the server's time. */
  #clockReads = 0;
  #hasEnded = false;
  #wasUsedAfterEnd = false;

  /** @param {Context} context */
  constructor(context) {
    this.#context = context;
  }

  /** The keys that the function has read from the store. */
  get readKeys() {
    return this.#checks.map(({ key64 }) => key64);
  }

  /** The keys of the first turn, after this attempt has had a conflict. */
  get contendedKeys() {
    return this.readKeys.filter((key) => this.#writes.has(key));
  }

  /**
   * Fetches the keys that the function will probably read, in one request.
   * @param {string[]} keys
   */
  async prefetch(keys) {
    try {
      const fields = keys.map((key64) => ({ key64 }));
      const documents = await readSnapshot(this.#context.transport, fields, this.#context.limits);
      this.#prefetched = new Map(keys.map((key, at) => [key, documents[at]]));
    } catch (error) {
      // They may be too large for one batch. Then `get` fetches each by itself.
      if (!(error instanceof RefusedError)) throw error;
    }
  }

  /** @param {string} key64 */
  async get(key64) {
    this.#requireOpen();
    const write = this.#writes.get(key64);
    if (write) return write.op === "delete" ? null : this.#itemAfter(write);

    if (!this.#fetches.has(key64)) this.#fetches.set(key64, this.#fetch(key64));
    const document = await this.#fetches.get(key64);

    // Each item needs its own bytes, since the function may change them.
    return document ? new Item({ ...document, value: document.value.slice() }) : null;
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
      throw new TypeError("The transaction's function must not return a generator; use an array");
    }

    this.#hasEnded = true;
    const isFetching = this.#checks.length < this.#fetches.size || this.#clockReads > 0;
    await nextTask(); // a helper that nobody awaits shows itself by its next use of the transaction
    if (isFetching || this.#wasUsedAfterEnd) {
      throw new TypeError("The transaction's function returned without awaiting all its work");
    }
    return result;
  }

  /**
   * Calls `fn`, and commits. Resolves to a conflict, or else to the result of `fn` and the
   * revision. Rejects with the error of `fn` only if the checks hold.
   * @template T
   * @param {(attempt: Attempt) => T | Promise<T>} fn
   * @param {{ givesWay: boolean }} options
   */
  async run(fn, { givesWay }) {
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

    const conflict = givesWay ? await this.#giveWay() : undefined;
    if (conflict) return conflict;
    const outcome = await this.#commit();
    return outcome instanceof ConflictError ? outcome : { result, revision: outcome };
  }

  /**
   * Resolves to what a put will leave. The revision is 0, as it is not known yet.
   * @param {Record<string, any>} put
   */
  async #itemAfter(put) {
    const { transport, limits } = this.#context;
    this.#clockReads++;
    const nowMs = await transport.readTime(this.beganAt, limits).finally(() => this.#clockReads--);
    const expiresAtMs = "ttl_ms" in put ? nowMs + put.ttl_ms : 0;
    return new Item({ ...put, revision: 0, modified_at_ms: nowMs, expires_at_ms: expiresAtMs });
  }

  /** @param {string} key64 */
  async #fetch(key64) {
    const { transport, limits } = this.#context;
    try {
      const document = this.#prefetched.has(key64)
        ? this.#prefetched.get(key64)
        : await transport.readKey(key64, limits);
      this.#checks.push({ op: "check", key64, revision: document?.revision ?? 0 });
      return document;
    } catch (error) {
      this.#fetches.delete(key64); // the function may catch this, and try again
      throw error;
    }
  }

  /**
   * Lets transactions go first that have the turn on a key which this attempt writes. Resolves to a
   * conflict if it has also read such a key, since that is about to change.
   */
  async #giveWay() {
    const { turns, limits } = this.#context;
    const written = [...this.#writes.keys()];

    // These writes depend on nothing, so it is enough to have waited.
    const unread = written.filter((key) => !this.#fetches.has(key) && turns.isTaken(key));
    await turns.take(unread, limits, () => {});

    const key64 = written.find((key) => this.#fetches.has(key) && turns.isTaken(key));
    if (key64 === undefined) return undefined;
    const conflict = new ConflictError("Another transaction of this client is using the key");
    return Object.assign(conflict, { keyBytes: decodeKey({ key64 }) });
  }

  /** Sends the checks and the writes. Resolves to the revision, or to the failure of a check. */
  async #commit() {
    if (this.#writes.size === 0 && this.readKeys.every((key) => this.#prefetched.has(key))) {
      return 0; // all that it has read was true at the time of the snapshot
    }
    return this.#context.committer.commit(this.#checks, [...this.#writes.values()]);
  }

  #requireOpen() {
    if (!this.#hasEnded) return;
    this.#wasUsedAfterEnd = true;
    throw new TypeError("A transaction cannot be used after its function has returned");
  }
}

/**
 * Calls `fn` until an attempt has no conflict. Resolves to its result, and the commit's revision.
 * @template T
 * @param {(attempt: Attempt) => T | Promise<T>} fn
 * @param {Context} context
 */
export async function runTransaction(fn, context) {
  const { limits, turns } = context;
  limits.signal?.throwIfAborted();
  let attempt = new Attempt(context);
  let outcome = await attempt.run(fn, { givesWay: true });
  if (!(outcome instanceof ConflictError)) return outcome;

  let conflicts = 1;
  async function retryInTurn() {
    for (let tries = 1; ; tries++) {
      const { readKeys } = attempt;
      attempt = new Attempt(context);
      await attempt.prefetch(readKeys);
      const retried = await attempt.run(fn, { givesWay: false });
      if (!(retried instanceof ConflictError)) return retried;

      conflicts++;
      if (tries === ATTEMPTS_PER_TURN || performance.now() >= limits.deadline) return retried;
    }
  }

  const nextPauseMs = backoff();
  let keys = attempt.contendedKeys;
  let pauseMs = 0;
  while (performance.now() + pauseMs < limits.deadline) {
    const lapsesAfterMs = ATTEMPTS_PER_TURN * (performance.now() - attempt.beganAt) + TURN_SLACK_MS;
    if (pauseMs > 0) await sleep(pauseMs, limits.signal);
    outcome = await turns.take(keys, { ...limits, lapsesAfterMs }, retryInTurn);
    if (!(outcome instanceof ConflictError)) return outcome;

    // The turn has covered too few keys, or the winner is a writer that takes no turns.
    keys = attempt.readKeys;
    pauseMs = nextPauseMs();
  }

  const counted = conflicts === 1 ? "a conflict" : `${conflicts} conflicts, the last`;
  throw new UnavailableError(`Timed out after ${counted} on "${outcome.key}"`, { cause: outcome });
}
