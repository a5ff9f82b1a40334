// Lets the callers of one client take turns on a key, in the order in which they came.

import { UnavailableError } from "./errors.js";
import { Semaphore } from "./transport.js";

/** `setTimeout` fires at once for a longer time. */
const MAX_TIMER_MS = 2 ** 31 - 1;

export class Turns {
  /** For each key that is in use. @type {Map<string, { turn: Semaphore, callers: number }>} */
  #queues = new Map();

  /**
   * Runs `work` when it is the caller's turn. Rejects with an `UnavailableError` if that has not
   * come within `timeoutMs`.
   * @template T
   * @param {string} key
   * @param {number} timeoutMs
   * @param {AbortSignal | undefined} signal Ends the wait.
   * @param {() => Promise<T>} work
   */
  async take(key, timeoutMs, signal, work) {
    const queue = this.#queues.get(key) ?? { turn: new Semaphore(1), callers: 0 };
    this.#queues.set(key, queue);
    queue.callers++;
    try {
      await acquireWithin(queue.turn, timeoutMs, signal);
      return await work().finally(() => queue.turn.release());
    } finally {
      if (--queue.callers === 0) this.#queues.delete(key);
    }
  }
}

/**
 * @param {Semaphore} turn
 * @param {number} timeoutMs
 * @param {AbortSignal} [signal]
 */
async function acquireWithin(turn, timeoutMs, signal) {
  signal?.throwIfAborted();
  const waiting = new AbortController();
  const abort = () => waiting.abort(signal?.reason);
  const timeOut = () =>
    waiting.abort(new UnavailableError("Earlier updates of this key have used up the timeout"));

  const timer = setTimeout(timeOut, Math.min(timeoutMs, MAX_TIMER_MS));
  signal?.addEventListener("abort", abort);
  try {
    await turn.acquire(waiting.signal);
  } finally {
    clearTimeout(timer);
    signal?.removeEventListener("abort", abort);
  }
}
