// The change feed, as whole commits.

import { RESOLUTION_MS, startStopwatch } from "./clock.js";
import { checkOptions, decodeKey, encodeKey, keyToJson, toBinary, keyToText } from "./encoding.js";
import { RefusedError, UnavailableError } from "./errors.js";
import { Item } from "./item.js";
import { backoff, sleep } from "./transport.js";

/** @import { ServerClock } from "./clock.js" */
/** @import { Data } from "./encoding.js" */
/** @import { Reply, Transport } from "./transport.js" */

/**
 * A deleted key may have been absent before. A bound of a range that is null is open.
 * @typedef {{ type: "put", key: string, item: Item }
 *   | { type: "delete", key: string, keyBytes: Uint8Array }
 *   | { type: "deleteRange", start: string | null, end: string | null, has(key: Data): boolean }
 * } Change
 */

/**
 * Changes that have happened together.
 * @typedef {object} Commit
 * @property {Change[]} changes In the order in which to apply them.
 * @property {number} revision
 * @property {string} position Pass it to `watch` as `since`, to continue after this commit.
 * @property {boolean} reset The feed begins here, or begins anew because changes were missed. Drop
 *   what you know of the keys. With `initial`, `changes` has all present keys.
 */

/**
 * @typedef {object} WatchOptions
 * @property {boolean} [initial] Send the present keys with each `reset`.
 * @property {string} [since] Continue after the commit with this position.
 * @property {boolean} [progress] Yield a commit without changes every few seconds while the prefix
 *   is quiet. Its position is recent, so that a saved one does not get too old to continue from.
 * @property {AbortSignal} [signal] Ends the iteration, without an error.
 */

export const HEARTBEAT_S = 5;
/** Clocks also drift apart, which no commit may show. */
const CLOCK_CHECK_MS = 60_000;

/**
 * @param {Transport} transport
 * @param {Data} prefix
 * @param {WatchOptions} options
 * @returns {AsyncGenerator<Commit, void, undefined>}
 */
export async function* watch(transport, prefix, options) {
  const { progress, signal } = checkOptions(options, "initial", "since", "progress", "signal");
  let { since } = options;
  let hasBegun = false; // until then, a failure may well be a wrong URL or a limit
  let nextPauseMs = backoff();
  while (!signal?.aborted) {
    try {
      for await (const commit of await subscribe(transport, prefix, { ...options, since })) {
        hasBegun = true;
        since = commit.position;
        if (commit.changes.length > 0) nextPauseMs = backoff();
        if (commit.reset || commit.changes.length > 0 || progress) yield commit;
      }
    } catch (error) {
      if (signal?.aborted) return;
      if (error instanceof RefusedError && error.status === 410) since = undefined;
      else if (!(error instanceof UnavailableError && hasBegun)) throw error;
    }
    await sleep(nextPauseMs(), signal);
  }
}

/**
 * Opens a connection to the feed.
 * @param {Transport} transport
 * @param {Data} prefix
 * @param {WatchOptions} options
 */
export async function subscribe(transport, prefix, { initial = false, since, signal }) {
  const isNew = since === undefined;
  const prefix64 = encodeKey(prefix);
  const reply = await transport.send({
    method: "GET",
    path: "/changes",
    params: { prefix64, since, initial: initial && isNew, heartbeat: HEARTBEAT_S },
    waitMs: HEARTBEAT_S * 1000,
    isStream: true,
    isUnlimited: true,
    signal,
  });
  return new Subscription(transport, reply, isNew, { prefix64, signal });
}

/** One connection to the feed. It yields commits, and throws when the connection ends. */
class Subscription {
  #transport;
  #lines;
  #isNew;
  #request;
  #hasExpiries = false;
  /** The server's time of the latest commit. A heartbeat has none. @type {number | undefined} */
  #commitMs;
  /** The last check of the clock. `lagMs` is how old the latest commit seemed to be then. */
  #check = { lagMs: 0, at: performance.now(), ageMs: startStopwatch() };

  /**
   * @param {Transport} transport
   * @param {Reply} reply
   * @param {boolean} isNew The first commit is a reset.
   * @param {{ prefix64: string, signal?: AbortSignal }} request
   */
  constructor(transport, { document, clock }, isNew, request) {
    /** The clock that the expiries of this connection refer to. @type {ServerClock} */
    this.clock = clock;
    this.#transport = transport;
    this.#lines = document;
    this.#isNew = isNew;
    this.#request = request;
  }

  /**
   * Yields a commit for each position. One that the stream ends in the middle of is dropped.
   * @returns {AsyncGenerator<Commit>}
   */
  async *[Symbol.asyncIterator]() {
    const openedMs = this.clock.now();
    let reset = this.#isNew;
    let history = "";
    let changes = [];
    for await (const line of this.#lines) {
      if (line.op === "start") history = line.history;
      if ("expires_at" in line) this.#hasExpiries = true;
      const change = decodeChange(line);
      if (change) changes.push(change);

      if ("revision" in line && !line.more) {
        this.#commitMs = reset ? openedMs : line.time_ms;
        yield { changes, revision: line.revision, position: `${history}.${line.revision}`, reset };
        changes = [];
        reset = false;
      }
    }
    throw new UnavailableError("The server has ended the stream");
  }

  /** Resolves to whether `clock` has become too wrong for the expiries up to the latest commit. */
  async isClockOff() {
    if (!this.#hasExpiries) return false;

    const check = this.#check;
    const lagMs = this.#commitMs === undefined ? check.lagMs : this.clock.now() - this.#commitMs;
    const ageMs = check.ageMs();
    const hasSlept = ageMs > performance.now() - check.at + RESOLUTION_MS;
    const hasJumped = Math.abs(lagMs - check.lagMs) > RESOLUTION_MS;
    if (!hasJumped && !hasSlept && ageMs < CLOCK_CHECK_MS) return false;

    // A commit that arrives late looks like a clock that was set back, so ask the server.
    const { prefix64, signal } = this.#request;
    const earliestMs = this.clock.now();
    const { clock } = await this.#transport.send({
      method: "GET",
      path: "/changes",
      params: { prefix64, wait: 0 },
      isUnlimited: true,
      signal,
    });
    this.#check = { lagMs, at: performance.now(), ageMs: startStopwatch() };

    const slackMs = 2 * RESOLUTION_MS; // each of the two readings may be off
    return clock.now() < earliestMs - slackMs || clock.now() > this.clock.now() + slackMs;
  }
}

/**
 * @param {Record<string, any>} line
 * @returns {Change | undefined}
 */
function decodeChange(line) {
  switch (line.op) {
    case "put": {
      const item = new Item(line);
      return { type: "put", key: item.key, item };
    }
    case "delete": {
      const keyBytes = decodeKey(line);
      const change = { type: /** @type {const} */ ("delete"), key: keyToText(keyBytes), keyBytes };

      // JSON.stringify would write the bytes as an object with a member for each.
      const toJSON = () => ({ type: "delete", ...keyToJson(keyBytes) });
      return Object.defineProperty(change, "toJSON", { value: toJSON });
    }
    case "delete_range": {
      const start = decodeKey(line, "start");
      const end = decodeKey(line, "end");
      return {
        type: "deleteRange",
        start: keyToText(start) || null,
        end: keyToText(end) || null,
        has: (key) =>
          toBinary(key) >= toBinary(start) && (end.length === 0 || toBinary(key) < toBinary(end)),
      };
    }
  }
}
