// Lets the callers of one client take turns on keys, in the order in which they came.

import { onAbort } from "./abort.js";
import { UnavailableError } from "./errors.js";
import { Queue } from "./queue.js";

/**
 * @typedef {object} Limits
 * @property {number} deadline By `performance.now`. It ends waits and retries.
 * @property {AbortSignal} [signal]
 */

/**
 * One caller's place in the queues of its keys.
 * @typedef {object} Ticket
 * @property {Map<string, () => void>} exits For each key, the function that leaves its queue. It is
 *   empty once the ticket has left them.
 * @property {number} queuesBehind In how many of the queues it is not first. At 0 it has the turn.
 * @property {() => void} [wake]
 */

/**
 * A queue for each key that is in use. A caller joins the queues of all its keys at once, and has
 * the turn when it is first in all.
 */
export class Turns {
  /** @type {Map<string, Queue<Ticket>>} */
  #queues = new Map();

  /**
   * Returns whether somebody has the turn on this key, and is not just waiting for it.
   * @param {string} key
   */
  isTaken(key) {
    return this.#queues.get(key)?.first?.queuesBehind === 0;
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
      if (ticket.queuesBehind > 0) await waitForTurn(ticket, limits);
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
    /** @type {Ticket} */
    const ticket = { exits: new Map(), queuesBehind: 0 };
    for (const key of new Set(keys)) {
      const queue = this.#queues.get(key) ?? new Queue();
      if (queue.first) ticket.queuesBehind++;
      ticket.exits.set(key, queue.push(ticket));
      this.#queues.set(key, queue);
    }
    return ticket;
  }

  /** @param {Ticket} ticket */
  #leaveQueues(ticket) {
    for (const [key, exit] of ticket.exits) {
      const queue = /** @type {Queue<Ticket>} */ (this.#queues.get(key));
      const wasFirst = queue.first === ticket;
      exit();

      const successor = queue.first;
      if (!successor) this.#queues.delete(key);
      else if (wasFirst) {
        successor.queuesBehind--;
        if (successor.queuesBehind === 0) successor.wake?.();
      }
    }
    ticket.exits.clear();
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
      stopListening();
      resolve(undefined);
    };
    const timer = startTimer(wake, deadline - performance.now());
    const stopListening = onAbort(signal, wake);
    ticket.wake = wake;
  });

  signal?.throwIfAborted();
  if (ticket.queuesBehind === 0) return;
  throw new UnavailableError("Timed out waiting for other transactions on the same keys");
}
