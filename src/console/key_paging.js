// Reads one page of the list of keys. A page is named by the key or folder `after` which it begins,
// and not by a cursor, so that it can also be found from the other direction.

import { bytesOf, json, readItem, request } from "./api.js";
import { decodeKey, toBytes } from "./format.js";

export const PAGE_KEYS = 100;
const SEARCH_STEP_KEYS = 1000; // the most that the server sends at once

export const nameOf = (item) => bytesOf(item, "key") || bytesOf(item, "prefix");

// In a key that is not UTF-8, only the bytes of ASCII are known to be letters.
function upperCase(key) {
  const text = decodeKey(key);
  return text ? toBytes(text.toUpperCase()) : key.replace(/[a-z]/g, (c) => c.toUpperCase());
}

// The first test finds bytes that are text in only one of the two, and so change in only one.
const contains = (name, part) => name.includes(part) || upperCase(name).includes(upperCase(part));

// Returns the parameters of /kv/range for a view. A filter looks into all folders, so it has no
// delimiter.
export function rangeQuery({ prefix, by, has, reverse, after }, limit = PAGE_KEYS) {
  const delimiter = !has && by !== "none" && (by ?? "/");
  return { prefix64: prefix, after64: after, delimiter, reverse, limit };
}

const readRange = (view, limit, signal) =>
  json(request("kv/range", { ...rangeQuery(view, limit), keys_only: true }, { signal }));

// Returns the `after` of the page that ends where that of `view` begins; undefined for the first.
export async function findPreviousPage(view, signal) {
  // That page ends with `view.after` itself, so the last of these items lies just before it.
  const { items } = await readRange({ ...view, reverse: !view.reverse }, PAGE_KEYS, signal);
  return items.length === PAGE_KEYS ? nameOf(items.at(-1)) : undefined;
}

// The items of a page, as far as they have been read. `view` has the parameters of the address.
export class Listing {
  searched = 0; // how many names have been read
  isStopped = false; // by the user, or by a failure
  #view;
  #items = []; // once the page is complete, also those that were read beyond it
  #lastRead;
  #isAtEnd = false;

  constructor(view) {
    this.#view = view;
    this.#lastRead = view.after;
  }

  get page() {
    return this.#items.slice(0, PAGE_KEYS);
  }

  // The name of the first item of the next page, if that is known to exist.
  get following() {
    return this.#items.length > PAGE_KEYS ? nameOf(this.#items[PAGE_KEYS]) : undefined;
  }

  get isComplete() {
    return this.#isAtEnd || this.following !== undefined;
  }

  // Sends one request. The server finds only the beginnings of keys, so a filter compares here.
  async readMore(signal) {
    const { has } = this.#view;
    const limit = has ? SEARCH_STEP_KEYS : PAGE_KEYS + 1;
    const { items, truncated } = await readRange(
      { ...this.#view, after: this.#lastRead },
      limit,
      signal,
    );
    this.#items.push(...items.filter((item) => contains(nameOf(item), has ?? "")));
    this.searched += items.length;
    this.#isAtEnd = !truncated;
    if (truncated) this.#lastRead = nameOf(items.at(-1));
  }

  // Reads a key again, which the user may have changed or deleted since it was listed.
  async refresh(key, signal) {
    const fresh = await readItem(key, signal);
    this.#items = this.#items.map((item) => (nameOf(item) === key ? fresh : item)).filter(Boolean);
  }
}
