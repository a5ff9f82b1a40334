// The beginnings of short values, for the list of keys. They are read as ranges, because a read of
// a single key would count as a use of it in a cache.

import { bytesOf, json, request } from "./api.js";
import { el, fill } from "./dom.js";
import { from64, showKey } from "./format.js";

const SHORT_BYTES = 1024;
const SHOWN_BYTES = 120;

// Groups the short items into ranges that contain no large value and no folder. Each maps keys to
// their cells. Long keys are left out, since two of them may not fit into a URL.
function findRanges(items, rows, areAdjacent) {
  const ranges = [];
  let range;
  for (const [at, item] of items.entries()) {
    const key = bytesOf(item, "key");
    const isShort = key && key.length <= SHORT_BYTES && item.size <= SHORT_BYTES;
    if (!isShort || !areAdjacent) range = undefined;
    if (!isShort) continue;
    if (!range) {
      range = new Map();
      ranges.push(range);
    }
    range.set(key, rows[at].cells[1]);
  }
  return ranges;
}

export async function showPreviews(items, rows, areAdjacent, signal) {
  for (const cells of findRanges(items, rows, areAdjacent)) {
    const keys = [...cells.keys()].sort(); // the list may be reversed
    const query = { start64: keys[0], end64: keys.at(-1) + "\0", limit: keys.length };
    const page = await json(request("kv/range", query, { signal }));
    for (const item of page.items) {
      const cell = cells.get(bytesOf(item, "key")); // none for a key that is newer than the list
      const value = from64(item.value).replace(/[\n\r\t ]+/g, " ");
      if (cell) fill(cell, el("code", showKey(value, SHOWN_BYTES)));
    }
  }
}
