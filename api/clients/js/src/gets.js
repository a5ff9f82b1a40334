// Lets gets that are issued together share a batch, which costs far less than a request for each.
// A batch of 100 gets takes about as long as seven separate gets.
//
// The batch is only a shortcut. If it fails for any reason, each get is sent by itself, so an error
// always comes from the call's own request.

import { onAbort } from "./abort.js";
import { readSnapshot } from "./batch.js";
import { key64Of } from "./encoding.js";
import { IS_BROWSER } from "./environment.js";
import { RefusedError } from "./errors.js";

/** @import { KeyField } from "./encoding.js" */
/** @import { Request, Transport } from "./transport.js" */

/**
 * @typedef {object} Get
 * @property {KeyField} key
 * @property {AbortSignal | undefined} signal
 * @property {(document: any) => void} resolve
 * @property {(error: unknown) => void} reject
 */

/** More would save little, and make each call wait longer. */
const GETS_PER_BATCH = 100;
/** Larger values cost more in base64 than a request does. */
const VALUE_BYTES_MAX = 8192;
/** How long gets travel alone after a large value or a failed batch. */
const PAUSE_MS = 5000;

/** @type {Request} */
const SLOT_MAP = { method: "GET", path: "/cluster/slots", params: {}, isTriedOnce: true };

export class Gets {
  #transport;
  /** @type {Get[]} */
  #waiting = [];
  /** Undefined until the server has been asked. @type {boolean | undefined} */
  #takesBatches;
  /** By `performance.now`. */
  #pausedUntil = 0;

  /** @param {Transport} transport */
  constructor(transport) {
    this.#transport = transport;

    // A page without a token is almost always an anonymous reader, and asking would log an error.
    if (IS_BROWSER && !transport.hasToken) this.#takesBatches = false;
  }

  /**
   * Resolves to the document of an item, or to null if there is no such key.
   * @param {KeyField} key
   * @param {AbortSignal} [signal]
   * @returns {Promise<any>}
   */
  read(key, signal) {
    signal?.throwIfAborted();
    if (this.#waiting.length === 0) void Promise.resolve().then(() => this.#flush());

    // A signal ends only the call's wait, since others may still need the batch.
    let stopListening;
    const result = new Promise((resolve, reject) => {
      stopListening = signal && onAbort(signal, () => reject(signal.reason));
      this.#waiting.push({ key, signal, resolve, reject });
    });
    return stopListening ? result.finally(stopListening) : result;
  }

  #flush() {
    const gets = this.#waiting;
    this.#waiting = [];

    if (gets.length > 1 && this.#mayShare()) {
      for (let at = 0; at < gets.length; at += GETS_PER_BATCH) {
        void this.#readTogether(gets.slice(at, at + GETS_PER_BATCH));
      }
    } else {
      for (const get of gets) void this.#readAlone(get);
    }
  }

  #mayShare() {
    return this.#takesBatches !== false && performance.now() >= this.#pausedUntil;
  }

  /** @param {Get[]} gets */
  async #readTogether(gets) {
    const beganAt = performance.now();
    const documents = await this.#readBatch(gets.map(({ key }) => key));
    for (const [at, get] of gets.entries()) {
      if (documents) this.#deliver(get, documents[at]);
      else void this.#readAlone(get, beganAt);
    }
  }

  /**
   * Resolves to undefined if the keys have to be read one by one.
   * @param {KeyField[]} keys
   */
  async #readBatch(keys) {
    try {
      this.#takesBatches ??= await this.#askServer();
      if (!this.#mayShare()) return undefined;

      // One round leaves time for the single gets, and a large value must not hold up the others.
      const limits = { isTriedOnce: true, wantedBytesMax: 2 * VALUE_BYTES_MAX * keys.length };
      return await readSnapshot(this.#transport, keys, limits);
    } catch {
      // The store may have been sharded, or its tokens changed, so ask again after the pause.
      this.#takesBatches = undefined;
      this.#pause();
      return undefined;
    }
  }

  /**
   * Resolves to whether a batch can read all the keys that single gets can. A request for the slot
   * map gets a 404 only if the store isn't sharded and the client isn't anonymous. A sharded store
   * accepts a batch only if all its keys are in one slot, and an anonymous reader doesn't have the
   * token that a batch requires.
   */
  async #askServer() {
    try {
      await this.#transport.send(SLOT_MAP);
      return false;
    } catch (error) {
      if (!(error instanceof RefusedError)) throw error;
      return error.status === 404 && Boolean(error.code); // not a proxy's own 404
    }
  }

  /**
   * @param {Get} get
   * @param {number} [beganAt]
   */
  async #readAlone(get, beganAt) {
    try {
      const limits = { signal: get.signal, beganAt };
      this.#deliver(get, await this.#transport.readKey(key64Of(get.key), limits));
    } catch (error) {
      get.reject(error);
    }
  }

  /**
   * @param {Get} get
   * @param {any} document
   */
  #deliver({ resolve }, document) {
    if (document?.value.length > VALUE_BYTES_MAX) this.#pause();
    resolve(document);
  }

  #pause() {
    this.#pausedUntil = performance.now() + PAUSE_MS;
  }
}
