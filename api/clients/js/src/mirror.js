// A copy of a prefix in memory, which follows the change feed.

import { onAbort } from "./abort.js";
import { FeedClock, ServerClock, startStopwatch } from "./clock.js";
import { checkOptions } from "./encoding.js";
import { RefusedError } from "./errors.js";
import { ItemTable } from "./item-table.js";
import { backoff, sleep } from "./transport.js";
import { HEARTBEAT_S, subscribe } from "./watch.js";

/** @import { Data } from "./encoding.js" */
/** @import { Item } from "./item.js" */
/** @import { Transport } from "./transport.js" */
/** @import { Commit } from "./watch.js" */

/**
 * @typedef {object} MirrorOptions
 * @property {(mirror: Mirror) => void} [onChange] Called when the keys are loaded, after each
 *   commit or expiry, when the connection is lost, and when the server refuses a new one. If it
 *   throws or rejects, the error goes to `console.error`, and the mirror continues.
 * @property {AbortSignal} [signal] Closes the mirror.
 */

const EXPIRY_CHECK_MS = 1000;

/**
 * The items with a prefix, by their whole keys, like a `Map` that cannot be written. Get one from
 * `Client.mirror`. A key disappears when it expires on the server.
 */
export class Mirror {
  #items = new ItemTable();
  #closing = new AbortController();
  /** The clock that the items' expiries refer to. */
  #clock = new ServerClock(null);
  /** Since the latest commit; undefined before the first. @type {(() => number) | undefined} */
  #silenceMs;
  /** @type {MirrorOptions["onChange"]} */
  #onChange;
  /** That of the store when the copy was last known to be current. */
  revision = 0;
  /** Why the copy is stale, if that is known. @type {unknown} */
  error;

  /**
   * @param {Transport} transport
   * @param {Data} prefix
   * @param {MirrorOptions} options
   */
  static async open(transport, prefix, options) {
    const { onChange, signal } = checkOptions(options, "onChange", "signal");
    signal?.throwIfAborted();
    const mirror = new Mirror();
    mirror.#onChange = onChange;
    const stopListening = onAbort(signal, () => mirror.close());
    onAbort(mirror.#closing.signal, stopListening);

    await new Promise((resolve, reject) => mirror.#follow(transport, prefix, resolve, reject));
    void mirror.#dropExpired();
    return mirror;
  }

  /**
   * Whether changes may be missing, because the server is out of reach. The copy keeps its items
   * then, and catches up by itself.
   */
  get stale() {
    const isSilent = (this.#silenceMs?.() ?? Infinity) > 2 * HEARTBEAT_S * 1000;
    return this.#closing.signal.aborted || this.error !== undefined || isSilent;
  }

  get size() {
    return this.#items.count(this.#clock.now());
  }

  /** @param {Data} key */
  get(key) {
    return this.#items.get(key, this.#clock.now());
  }

  /** @param {Data} key */
  has(key) {
    return this.get(key) !== undefined;
  }

  /** Iterates in the order of the keys, as `keys` and `entries` do. */
  *values() {
    yield* this.#items.snapshot(this.#clock.now());
  }

  *keys() {
    for (const item of this.values()) yield item.key;
  }

  /** @returns {Generator<[string, Item]>} */
  *entries() {
    for (const item of this.values()) yield [item.key, item];
  }

  [Symbol.iterator]() {
    return this.entries();
  }

  /** Gives `JSON.stringify` an array of the items. */
  toJSON() {
    return [...this.values()];
  }

  /** Stops following. Until then, the mirror keeps Node from exiting. */
  close() {
    this.#closing.abort();
  }

  /**
   * @param {Transport} transport
   * @param {Data} prefix
   * @param {(value: undefined) => void} onLoad
   * @param {(error: unknown) => void} onFailure Called if the first load fails.
   */
  async #follow(transport, prefix, onLoad, onFailure) {
    const { signal } = this.#closing;
    let nextPauseMs = backoff();
    while (!signal.aborted) {
      try {
        // Each connection loads all keys: one that resumes does not say when it has caught up.
        const options = { initial: true, signal };
        const feedClock = new FeedClock(transport, prefix, signal);
        for await (const commit of subscribe(transport, prefix, options, feedClock)) {
          // Setting the server's clock moves all expiries, so they have to be loaded again.
          if (!commit.reset && (await feedClock.isOff())) break;
          this.#clock = feedClock.clock;
          this.#apply(commit);
          onLoad(undefined);
          nextPauseMs = backoff();
        }
      } catch (error) {
        if (!this.#silenceMs) {
          this.close();
          return onFailure(error);
        }
        if (!signal.aborted) this.#reportOutage(error);
        this.error = error;
      }
      await sleep(nextPauseMs(), signal);
    }
    if (!this.#silenceMs) onFailure(signal.reason);
  }

  /**
   * Tells the program when an outage begins, and when the server begins to refuse the mirror. A
   * refusal, such as that of an expired token, does not pass by itself, so it is also logged.
   * @param {unknown} error
   */
  #reportOutage(error) {
    const isFirstRefusal = error instanceof RefusedError && !(this.error instanceof RefusedError);
    if (isFirstRefusal) console.error(`A varve mirror is out of date: ${error.message}`);
    if (isFirstRefusal || this.error === undefined) this.#notify();
  }

  /** @param {Commit} commit */
  #apply({ reset, changes, revision }) {
    if (reset) this.#items = new ItemTable();
    for (const change of changes) this.#items.apply(change);

    this.revision = revision;
    this.error = undefined;
    this.#silenceMs = startStopwatch();
    if (reset || changes.length > 0) this.#notify();
  }

  /** The feed does not report expiry. */
  async #dropExpired() {
    while (!this.#closing.signal.aborted) {
      if (this.#items.removeExpired(this.#clock.now())) this.#notify();
      await sleep(EXPIRY_CHECK_MS, this.#closing.signal);
    }
  }

  /** Calls the callback soon. An error is logged, since one that is uncaught would end Node. */
  #notify() {
    Promise.resolve()
      .then(() => this.#onChange?.(this))
      .catch((error) => console.error("The onChange callback of a varve mirror failed:", error));
  }
}
