// The items of a mirror, indexed so that no change or expiry has to visit the other items.

import { keyTextToBinary, toBinary } from "./encoding.js";
import { SortedSet } from "./sorted.js";

/** @import { Data } from "./encoding.js" */
/** @import { Item } from "./item.js" */
/** @import { Change } from "./watch.js" */

/** Enough for the milliseconds of any `Date`. */
const TIME_DIGITS = 16;

/** `nowMs` is the server's time, and reads skip the items that have expired by then. */
export class ItemTable {
  /** By `toBinary` of the key. @type {Map<string, Item>} */
  #items = new Map();
  #keys = new SortedSet();
  /** The `expiryEntry` of each item that expires. */
  #expiries = new SortedSet();
  /** The same entries by key, since a caller can change an item's `Date`. */
  #expiryEntries = /** @type {Map<string, string>} */ (new Map());

  /**
   * @param {Data} key
   * @param {number} nowMs
   */
  get(key, nowMs) {
    const item = this.#items.get(toBinary(key));
    return item && !hasExpired(item, nowMs) ? item : undefined;
  }

  /** @param {number} nowMs */
  count(nowMs) {
    return this.#items.size - this.#expiries.countBelow(firstEntryAfter(nowMs));
  }

  /**
   * Returns the items in the order of their keys.
   * @param {number} nowMs
   */
  snapshot(nowMs) {
    const items = this.#keys.between("").map((key) => /** @type {Item} */ (this.#items.get(key)));
    return items.filter((item) => !hasExpired(item, nowMs));
  }

  /** @param {Change} change */
  apply(change) {
    if (change.type === "put") this.#put(change.item);
    else if (change.type === "delete") this.#delete(toBinary(change.keyBytes));
    else {
      const start = keyTextToBinary(change.start ?? "");
      const end = change.end === null ? undefined : keyTextToBinary(change.end);
      for (const key of this.#keys.between(start, end)) this.#delete(key);
    }
  }

  /**
   * Returns whether any item had expired.
   * @param {number} nowMs
   */
  removeExpired(nowMs) {
    const expired = this.#expiries.between("", firstEntryAfter(nowMs));
    for (const entry of expired) this.#delete(entry.slice(TIME_DIGITS));
    return expired.length > 0;
  }

  /** @param {Item} item */
  #put(item) {
    const key = toBinary(item.keyBytes);
    if (this.#items.has(key)) this.#forgetExpiry(key);
    else this.#keys.add(key);

    this.#items.set(key, item);
    const expiresAtMs = item.expiresAt?.getTime();
    if (!expiresAtMs) return;
    const entry = expiryEntry(expiresAtMs, key);
    this.#expiries.add(entry);
    this.#expiryEntries.set(key, entry);
  }

  /** @param {string} key */
  #delete(key) {
    this.#forgetExpiry(key);
    if (this.#items.delete(key)) this.#keys.remove(key);
  }

  /** @param {string} key */
  #forgetExpiry(key) {
    const entry = this.#expiryEntries.get(key);
    if (entry === undefined) return;
    this.#expiries.remove(entry);
    this.#expiryEntries.delete(key);
  }
}

/**
 * @param {Item} item
 * @param {number} nowMs
 */
function hasExpired({ expiresAt }, nowMs) {
  return expiresAt !== null && expiresAt.getTime() <= nowMs;
}

/**
 * Returns a string that sorts by the time, and ends in the key.
 * @param {number} timeMs An integer.
 * @param {string} key
 */
function expiryEntry(timeMs, key) {
  return String(timeMs).padStart(TIME_DIGITS, "0") + key;
}

/**
 * Returns the bound below which the entries have expired.
 * @param {number} nowMs
 */
function firstEntryAfter(nowMs) {
  return expiryEntry(Math.floor(nowMs) + 1, "");
}
