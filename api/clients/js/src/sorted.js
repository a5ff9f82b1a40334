// A set that keeps its strings in order, which the language doesn't have.

const BLOCK_VALUES_MAX = 1024;

/** The values are in blocks, so that adding or removing one moves only those of its block. */
export class SortedSet {
  /** In order, and never empty. @type {string[][]} */
  #blocks = [];

  /** @param {string} value It must not be in the set. */
  add(value) {
    const at = Math.min(this.#findBlock(value), this.#blocks.length - 1);
    const block = this.#blocks[at];
    if (!block) {
      this.#blocks.push([value]);
      return;
    }

    block.splice(positionIn(block, value), 0, value);
    if (block.length > BLOCK_VALUES_MAX) {
      this.#blocks.splice(at + 1, 0, block.splice(block.length >> 1));
    }
  }

  /** @param {string} value It must be in the set. */
  remove(value) {
    const at = this.#findBlock(value);
    const block = /** @type {string[]} */ (this.#blocks[at]);
    block.splice(positionIn(block, value), 1);
    if (block.length === 0) this.#blocks.splice(at, 1);
  }

  /**
   * Returns the values from `start` up to, but without, `end`.
   * @param {string} start
   * @param {string} [end] Without it, there is no upper bound.
   */
  between(start, end) {
    const last = end === undefined ? this.#blocks.length : this.#findBlock(end);
    return this.#blocks.slice(this.#findBlock(start), last + 1).flatMap((block) => {
      const high = end === undefined ? block.length : positionIn(block, end);
      return block.slice(positionIn(block, start), high);
    });
  }

  /** @param {string} end */
  countBelow(end) {
    const last = this.#findBlock(end);
    const inLast = positionIn(this.#blocks[last] ?? [], end);
    return this.#blocks.slice(0, last).reduce((count, block) => count + block.length, inLast);
  }

  /**
   * Returns the number of blocks whose values are all below `value`.
   * @param {string} value
   */
  #findBlock(value) {
    return partitionPoint(this.#blocks, (block) => /** @type {string} */ (block.at(-1)) < value);
  }
}

/**
 * Returns the number of values in a block that are below `value`.
 * @param {string[]} block
 * @param {string} value
 */
function positionIn(block, value) {
  return partitionPoint(block, (other) => other < value);
}

/**
 * Returns the number of elements for which `isBelow` holds. They must come before all others.
 * @template T
 * @param {T[]} array
 * @param {(element: T) => boolean} isBelow
 */
function partitionPoint(array, isBelow) {
  let low = 0;
  let high = array.length;
  while (low < high) {
    const middle = (low + high) >>> 1;
    if (isBelow(/** @type {T} */ (array[middle]))) low = middle + 1;
    else high = middle;
  }
  return low;
}
