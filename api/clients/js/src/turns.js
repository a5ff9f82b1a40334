// Lets the callers of one client take turns on keys, in the order in which they came.

import { UnavailableError } from "./errors.js";

/**
 * @typedef {object} Limits
 * @property {number} deadline By `performance.now`. It ends waits and retries.
 * @property {AbortSignal} [signal]
 */

/**
 * One caller's place in the queues of its keys. It has no keys once it has left them.
 * @typedef {{ keys: string[], hasTurn: boolean, wake?: () => void }} Ticket
 */

/**
 * A queue for each key that is in use. A caller joins the queues of all its keys at once, and has
 * the turn when it is first in all.
 */
export class Turns {
  /** @type {Map<string, Ticket[]>} */
  #queues = new Map();

  /**
   * Returns whether somebody has the turn on this key, and is not just waiting for it.
   * @param {string} key
   */
  isTaken(key) {
    return this.#queues.get(key)?.[0]?.hasTurn ?? false;
  }

  /**
   * Runs `work` when it is the caller's turn on all `keys`. Rejects with an `UnavailableError` if
   * that has not come by the deadline. Work that takes more than `lapsesAfterMs` continues, but no
   * longer keeps others waiting.
   * @template T
   * @param {string[]} keys
   * @param {Limits & { lapsesAfterMs?: number }} limits
   * @param {() => T | Promise<T>} work
   */
  async take(keys, limits, work) {
    limits.signal?.throwIfAborted();
    const ticket = this.#joinQueues(keys);
    let lapse;
    try {
      if (!ticket.hasTurn) await waitForTurn(ticket, limits);
      if (limits.lapsesAfterMs) {
        lapse = startTimer(() => this.#leaveQueues(ticket), limits.lapsesAfterMs);
      }
      return await work();
    } finally {
      clearTimeout(lapse);
      this.#leaveQueues(ticket);
    }
  }

  /** @param {string[]} keys */
  #joinQueues(keys) {
    const ticket = { keys: [...new Set(keys)], hasTurn: false };
    for (const key of ticket.keys) {
      const queue = this.#queues.get(key) ?? [];
      queue.push(ticket);
      this.#queues.set(key, queue);
    }
    this.#giveTurnIfFirst(ticket);
    return ticket;
  }

  /** @param {Ticket} ticket */
  #giveTurnIfFirst(ticket) {
    ticket.hasTurn = ticket.keys.every((key) => this.#queues.get(key)?.[0] === ticket);
    if (ticket.hasTurn) ticket.wake?.();
  }

  /** @param {Ticket} ticket */
  #leaveQueues(ticket) {
    const successors = new Set();
    for (const key of ticket.keys) {
      const queue = /** @type {Ticket[]} */ (this.#queues.get(key));
      queue.splice(queue.indexOf(ticket), 1);
      if (queue.length > 0) successors.add(queue[0]);
      else this.#queues.delete(key);
    }
    ticket.keys = [];

    for (const successor of successors) this.#giveTurnIfFirst(successor);
  }
}

/**
 * Like `setTimeout`, which would fire at once for a time beyond 31 bits.
 * @param {() => void} callback
 * @param {number} ms
 */
function startTimer(callback, ms) {
  return setTimeout(callback, Math.min(Math.max(ms, 0), 2 ** 31 - 1));
}

/**
 * @param {Ticket} ticket
 * @param {Limits} limits
 */
async function waitForTurn(ticket, { deadline, signal }) {
  await new Promise((resolve) => {
    const wake = () => {
      clearTimeout(timer);
      signal?.removeEventListener("abort", wake);
      resolve(undefined);
    };
    const timer = startTimer(wake, deadline - performance.now());
    signal?.addEventListener("abort", wake);
    ticket.wake = wake;
  });

  signal?.throwIfAborted();
  if (ticket.hasTurn) return;
  throw new UnavailableError("Timed out waiting for other transactions on the same keys");
}
