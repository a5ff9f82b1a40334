// The change feed, as whole commits.

import { checkOptions, decodeKey, encodeKey, keyToJson, keyToText, toBinary } from "./encoding.js";
import { RefusedError, UnavailableError } from "./errors.js";
import { Item } from "./item.js";
import { backoff, sleep } from "./transport.js";

/** @import { FeedClock } from "./clock.js" */
/** @import { Data } from "./encoding.js" */
/** @import { Transport } from "./transport.js" */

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
      for await (const commit of subscribe(transport, prefix, { ...options, since })) {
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
 * Yields the commits of one connection to the feed, and throws when that ends.
 * @param {Transport} transport
 * @param {Data} prefix
 * @param {WatchOptions} options
 * @param {FeedClock} [feedClock] Learns the server's time from this connection.
 * @returns {AsyncGenerator<Commit, never>}
 */
export async function* subscribe(transport, prefix, { initial = false, since, signal }, feedClock) {
  const isNew = since === undefined;
  const prefix64 = encodeKey(prefix);
  const { document: stream, clock } = await transport.send({
    method: "GET",
    path: "/changes",
    params: { prefix64, since, initial: initial && isNew, heartbeat: HEARTBEAT_S },
    waitMs: HEARTBEAT_S * 1000,
    isStream: true,
    isUnlimited: true,
    signal,
  });
  if (feedClock) feedClock.clock = clock;

  // Each position ends a commit. One that the stream ends in the middle of is dropped.
  let history = "";
  let changes = [];
  let reset = isNew;
  for await (const lines of stream) {
    for (const line of lines) {
      feedClock?.observe(line);
      if (line.op === "start") history = line.history;
      const change = decodeChange(line);
      if (change) changes.push(change);

      if ("revision" in line && !line.more) {
        yield { changes, revision: line.revision, position: `${history}.${line.revision}`, reset };
        changes = [];
        reset = false;
      }
    }
  }
  throw new UnavailableError("The server has ended the stream");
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
