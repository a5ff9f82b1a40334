// Locks, by "The lock protocol" in varve's languages.md. The other clients follow the same rules.

import { Batch } from "./batch.js";
import { startStopwatch } from "./clock.js";
import { sendBatch } from "./committer.js";
import { checkOptions, encodeKey, encodeTtl, toBytes } from "./encoding.js";
import { describeProcess, IS_BROWSER, randomId } from "./environment.js";
import {
  ConflictError,
  LockLostError,
  LockTimeoutError,
  OutcomeUnknownError,
  RefusedError,
  UnavailableError,
  VarveError,
} from "./errors.js";
import { backoff, ignoreNotFound, sleep } from "./transport.js";

/** @import { SendOps } from "./batch.js" */
/** @import { Client } from "./client.js" */
/** @import { Request, Transport } from "./transport.js" */

/**
 * @typedef {object} LockOptions
 * @property {number} [ttlMs] How long the lock outlives a holder that dies. The default is 15,000,
 *   the minimum 1,000.
 * @property {number} [timeoutMs] How long to wait, rounded up to seconds. 0 tries once. By default
 *   there is no limit.
 * @property {AbortSignal} [signal] Ends the wait, as soon as no write is in flight. It has no
 *   effect once the lock is held.
 */

const DELETE_TRIES = 3;

/**
 * Returns a function for `catch` that throws all errors again but those of these classes.
 * @param {...typeof VarveError} kinds
 */
function ignore(...kinds) {
  return (/** @type {unknown} */ error) => {
    if (kinds.some((kind) => error instanceof kind)) return undefined;
    throw error;
  };
}

/**
 * Returns a batch that waits for no connection. If a node hangs, there is time left to try another.
 * @param {Transport} transport
 * @param {number} ttlMs
 * @param {Pick<Request, "deadline" | "signal">} [limits]
 */
function urgentBatch(transport, ttlMs, limits) {
  const timeoutMs = Math.min(transport.timeoutMs, ttlMs / 4);
  const urgent = { ...limits, timeoutMs, isUnlimited: true };
  return new Batch((ops) => sendBatch(transport, ops, { sync: true }, urgent));
}

/**
 * Deletes a lock or a ticket, which is safe to repeat. Resolves to false if the batch's check
 * fails. After any other failure the key expires by itself.
 * @param {Batch} batch
 * @param {string} key
 */
async function commitDelete(batch, key, maxTries = DELETE_TRIES) {
  batch.delete(key);
  for (let tries = 1; ; tries++) {
    try {
      await batch.commit();
      return true;
    } catch (error) {
      if (!(error instanceof VarveError)) throw error;
      if (error instanceof ConflictError) return tries > 1; // an earlier try may have deleted it
      if (!(error instanceof OutcomeUnknownError) || tries === maxTries) return true;
    }
  }
}

/** The lock's key with one holder id, and the writes that keep it. */
class Lease {
  revision = 0;
  /** Since the last acknowledged write was sent. */
  ageMs = startStopwatch();
  #lost = new AbortController();
  signal = this.#lost.signal;

  /**
   * @param {Transport} transport
   * @param {string} key
   * @param {number} ttlMs
   * @param {string} owner Host and process.
   */
  constructor(transport, key, ttlMs, owner) {
    this.id = `${owner}:${randomId()}`;
    this.transport = transport;
    this.key = key;
    this.ttlMs = ttlMs;
  }

  /** Looks at the clock, because a timer is late after a pause. */
  isHeld() {
    if (this.ageMs() >= 0.9 * this.ttlMs) this.lose();
    return !this.signal.aborted;
  }

  lose() {
    this.#lost.abort(new LockLostError(`The lock "${this.key}" is no longer held`));
  }

  /** @param {AbortSignal} [signal] */
  async renew(signal) {
    const ageMs = startStopwatch();
    const batch = this.#asHolder({ signal }).touch(this.key, { ttlMs: this.ttlMs });
    const { revision } = await batch.commit();
    return { revision, ageMs };
  }

  async keepRenewing() {
    while (true) {
      await sleep(Math.max(this.ttlMs / 3 - this.ageMs(), 100), this.signal);
      if (!this.isHeld()) return;
      try {
        const { ageMs } = await this.renew();
        if (this.isHeld()) this.ageMs = ageMs;
      } catch (error) {
        // After any other failure, try again until the deadline.
        if (error instanceof ConflictError) this.lose();
      }
    }
  }

  /** Aborts the signal at the deadline, also while a renewal hangs. */
  async watchDeadline() {
    while (this.isHeld()) await sleep(Math.min(0.9 * this.ttlMs - this.ageMs(), 1000), this.signal);
  }

  /**
   * Resolves to whether the lock was held until now. If the release fails, the lock expires.
   * @param {number} [deadline] As in a `Request`.
   */
  async release(deadline) {
    const wasHeld = this.isHeld();
    this.lose();
    return (await commitDelete(this.#asHolder({ deadline }), this.key)) && wasHeld;
  }

  /** @param {Pick<Request, "deadline" | "signal">} limits */
  #asHolder(limits) {
    return urgentBatch(this.transport, this.ttlMs, limits).check(this.key, { value: this.id });
  }
}

/** A lock that is held. Get one from `Client.lock`. Until its release, Node does not exit. */
export class Lock {
  #lease;
  #waiter;
  #sendOps;
  /** @type {Promise<unknown> | undefined} */
  #releasing;

  /**
   * @param {Lease} lease
   * @param {Waiter} waiter
   * @param {SendOps} sendOps Sends the batches of `batch`.
   */
  constructor(lease, waiter, sendOps) {
    this.#sendOps = sendOps;
    this.#waiter = waiter;
    this.#lease = lease;
    /** @readonly */
    this.key = lease.key;
    /** The holder's id, which is the key's value. @readonly */
    this.id = lease.id;
    /** The fencing token. Each holder has a larger one than the holder before. @readonly */
    this.revision = lease.revision;
  }

  /** Aborts as soon as somebody else might get the lock, and after the release. Stop then. */
  get signal() {
    this.#lease.isHeld();
    return this.#lease.signal;
  }

  /**
   * Returns a batch that the server applies only while this holder has the lock. Its commit rejects
   * with a `LockLostError` otherwise.
   */
  batch() {
    const batch = new Batch((ops) =>
      this.#sendOps(ops).catch((error) => {
        // A later operation is one of the caller's own checks.
        if (error.problem?.failed_ops?.[0].index !== 0) throw error;
        this.#lease.lose();
        throw this.signal.reason;
      }),
    );
    return batch.check(this.key, { value: this.id });
  }

  /**
   * Releases the lock. Rejects with a `LockLostError` if it was lost meanwhile. Further calls only
   * wait for the first.
   */
  async release() {
    if (this.#releasing) return void (await this.#releasing);

    // A holder keeps its ticket until now, so that the next waiter wakes to a free lock.
    const releasing = this.#lease.release().finally(() => this.#waiter.leaveQueue(true));
    this.#releasing = releasing;
    if (!(await releasing)) throw this.#lease.signal.reason;
  }
}

/** One attempt to get a lock. Its ticket only decides when to try; the key gives exclusion. */
class Waiter {
  /** The key may have been created with the id of any of them. @type {Set<Lease>} */
  #doubtful = new Set();
  /** @type {string | undefined} */
  #ticket;
  #ticketAgeMs = () => Infinity;

  /**
   * @param {Client} client
   * @param {Transport} transport
   * @param {string} key
   * @param {number} ttlMs
   * @param {AbortSignal} [signal]
   */
  constructor(client, transport, key, ttlMs, signal) {
    this.signal = signal;
    this.client = client;
    this.transport = transport;
    this.key = key;
    this.ttlMs = ttlMs;
    this.queue = `${key}.queue/`;
    this.ticketTtlMs = Math.min(Math.max(ttlMs, 3000), 15_000);
  }

  /** @param {number} timeoutMs */
  async acquire(timeoutMs) {
    const { signal } = this;
    if (timeoutMs <= 0) return this.#tryToTake();

    const waitedMs = startStopwatch();
    const nextPauseMs = backoff();
    let hasArrived = false;
    while (true) {
      signal?.throwIfAborted();
      const leftMs = timeoutMs - waitedMs();
      try {
        const atOnce = hasArrived ? undefined : await this.#arrive();
        if (atOnce) return atOnce;
        hasArrived = true;

        const ahead = await this.#enqueue();
        const lease = ahead ? undefined : await this.#tryToTake();
        if (lease || leftMs <= 0) return lease;
        const waitMs = Math.min(leftMs, this.ticketTtlMs / 3);
        await this.#waitUntilGone(ahead ?? this.key, waitMs);
      } catch (error) {
        const mayPass = error instanceof UnavailableError || error instanceof OutcomeUnknownError;
        if (!mayPass || waitedMs() >= timeoutMs || !this.transport.hasServed) throw error;
        await sleep(nextPauseMs(), signal);
      }
    }
  }

  /**
   * Deletes the ticket, and a lock whose creation got no response. Otherwise they expire.
   * @param {boolean} waitsOutOutage
   */
  async leaveQueue(waitsOutOutage) {
    const deadline = waitsOutOutage ? Infinity : 0;
    for (const lease of this.#doubtful) if (!lease.signal.aborted) await lease.release(deadline);
    if (!this.#ticket) return;

    // A ticket expires soon, so it is not worth a long wait to a caller in a hurry.
    const ttlMs = waitsOutOutage ? this.ttlMs : this.ticketTtlMs;
    const batch = urgentBatch(this.transport, ttlMs, { deadline });
    await commitDelete(batch, this.#ticket, waitsOutOutage ? DELETE_TRIES : 1);
  }

  /**
   * Writes a key. The signal does not end a request that is in flight, because that could then
   * arrive after the delete that undoes it.
   * @param {string} key
   * @param {string} value
   * @param {Request["params"]} params
   * @param {Request["headers"]} [condition]
   */
  async #put(key, value, params, condition) {
    const { revision } = await this.transport.send({
      method: "PUT",
      path: "/kv",
      params: { key64: encodeKey(key), ...params },
      headers: { "Content-Type": "application/octet-stream", ...condition },
      body: toBytes(value),
      signal: this.signal,
      isShielded: true,
    });
    return revision;
  }

  /** Takes a lock that nobody holds or waits for, or else names a ticket. */
  async #arrive() {
    // The range is refused if the queue's keys would be too long, for example.
    const last = await this.#findLast(`${this.queue}:`).catch(ignore(RefusedError));
    if (last === undefined) return undefined;
    const lease = last === null ? await this.#tryToTake() : undefined;
    if (lease) return lease;

    const number = BigInt(last?.slice(this.queue.length).match(/^\d{1,16}/)?.[0] ?? 0) + 1n;
    this.#ticket = `${this.queue}${String(number).padStart(16, "0")}-${randomId()}`;
    return undefined;
  }

  async #tryToTake() {
    // Each attempt has a new id. So a request that arrives late never revives a lost lock.
    const lease = new Lease(this.transport, this.key, this.ttlMs, describeProcess());
    try {
      const params = { ...encodeTtl(this.ttlMs), sync: true };
      lease.revision = await this.#put(this.key, lease.id, params, { "If-None-Match": "*" });

      // If the wait has been aborted meanwhile, the renewal below throws, and the lock is released.
      if (lease.ageMs() < this.ttlMs / 3 && !this.signal?.aborted) return lease;
      this.#doubtful.add(lease);
    } catch (error) {
      if (error instanceof OutcomeUnknownError) this.#doubtful.add(lease);
      else if (!(error instanceof ConflictError)) throw error;
    }

    // A response was lost or has come late. Only a renewal shows whether the key is ours.
    // A browser may have sent the request twice, so that it has conflicted with itself.
    for (const candidate of IS_BROWSER ? new Set(this.#doubtful).add(lease) : this.#doubtful) {
      const renewed = await candidate.renew(this.signal).catch(ignore(ConflictError));
      if (renewed) return Object.assign(candidate, renewed);
    }
    return undefined;
  }

  /** Writes the ticket if that is due, and returns the one before it. */
  async #enqueue() {
    if (!this.#ticket) return null;
    try {
      if (this.#ticketAgeMs() >= this.ticketTtlMs / 3) {
        const ageMs = startStopwatch();
        await this.#put(this.#ticket, "", encodeTtl(this.ticketTtlMs));
        this.#ticketAgeMs = ageMs;
      }
      return await this.#findLast(this.#ticket);
    } catch (error) {
      if (!(error instanceof RefusedError)) throw error;
      this.#ticket = undefined; // such as a key that is too long
      return null;
    }
  }

  /** @param {string} end */
  async #findLast(end) {
    const options = { start: `${this.queue}0`, end, reverse: true, limit: 1, signal: this.signal };
    for await (const { key } of this.client.range(options)) return key;
    return null;
  }

  /**
   * @param {string} key
   * @param {number} timeoutMs
   */
  async #waitUntilGone(key, timeoutMs) {
    const wait = Math.ceil(timeoutMs / 1000);
    await this.transport
      .send({
        method: "GET",
        path: "/kv",
        params: { key64: encodeKey(key), wait },
        headers: { "If-None-Match": "*" },
        waitMs: wait * 1000,
        isUnlimited: true,
        signal: this.signal,
      })
      .catch(ignoreNotFound);
  }
}

/**
 * Waits for a lock. If it rejects, it has removed what it wrote, as far as it could.
 * @param {Client} client
 * @param {Transport} transport
 * @param {SendOps} sendOps Sends the batches of `Lock.batch`.
 * @param {string} key
 * @param {LockOptions} [options]
 */
export async function acquire(client, transport, sendOps, key, options = {}) {
  const {
    ttlMs = 15_000,
    timeoutMs = Infinity,
    signal,
  } = checkOptions(options, "ttlMs", "timeoutMs", "signal");
  if (typeof timeoutMs !== "number" || Number.isNaN(timeoutMs)) {
    throw new TypeError("timeoutMs must be a number");
  }
  if (!(ttlMs >= 1000)) throw new RangeError("A lock needs a ttlMs of at least 1000");

  const waiter = new Waiter(client, transport, key, ttlMs, signal);
  try {
    const lease = await waiter.acquire(timeoutMs);
    if (!lease) {
      throw new LockTimeoutError(`Somebody else has the lock "${key}", or is ahead in its queue`);
    }
    void lease.keepRenewing();
    void lease.watchDeadline();
    return new Lock(lease, waiter, sendOps);
  } catch (error) {
    // After an abort or a failure, an outage is not waited out: the keys expire.
    await waiter.leaveQueue(error instanceof LockTimeoutError);
    throw signal?.aborted ? signal.reason : error;
  }
}

/**
 * Runs `work`, and then releases the lock.
 * @template T
 * @param {Lock} lock
 * @param {(lock: Lock) => T | Promise<T>} work
 * @returns {Promise<T>}
 */
export async function hold(lock, work) {
  let result;
  try {
    result = await work(lock);
  } catch (error) {
    await lock.release().catch(ignore(LockLostError)); // that must not hide the error of `work`
    throw error;
  }
  await lock.release();
  return result;
}
