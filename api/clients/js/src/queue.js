// A queue that any value can leave in constant time. An array has to move its other elements, and a
// `Set` finds its first value only after skipping the places of those that were deleted.

/**
 * @template T
 * @typedef {{ value: T, previous?: Link<T>, next?: Link<T> }} Link
 */

/** @template T */
export class Queue {
  /** @type {Link<T> | undefined} */
  #head;
  /** @type {Link<T> | undefined} */
  #tail;

  /** Undefined if the queue is empty. */
  get first() {
    return this.#head?.value;
  }

  /**
   * Adds a value at the end. Returns the function that removes it, which may be called only once.
   * @param {T} value
   */
  push(value) {
    /** @type {Link<T>} */
    const link = { value, previous: this.#tail, next: undefined };
    if (this.#tail) this.#tail.next = link;
    else this.#head = link;
    this.#tail = link;

    return () => {
      if (link.previous) link.previous.next = link.next;
      else this.#head = link.next;
      if (link.next) link.next.previous = link.previous;
      else this.#tail = link.previous;
    };
  }
}
