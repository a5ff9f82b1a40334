// Remembers where the user was in each list of keys, and leads back there.
//
// A list's address says which page it shows. Its place adds what an address does not say:
//
//   prefix, by   the folder, by which a crumb finds the place
//   has          the filter
//   scroll       how far the window was scrolled
//   opened       the key or folder by which the user left the list, if any
//   listing      the matches of a filter, so that coming back does not search again

import { session, withinToken } from "./api.js";
import { address, el } from "./dom.js";
import { showKey } from "./format.js";

const places = new Map(); // by address, the latest one last
let returningTo;
let inheritedFrom; // the list from which the next screen counts as opened

export const placeAt = (listAddress) => places.get(listAddress);

export function rememberPlace(listAddress, place) {
  // Matches grow stale, so only those of the latest list are kept.
  for (const older of places.values()) older.listing = undefined;
  places.delete(listAddress);
  places.set(listAddress, place);
}

// Call this before writing a key. A list rereads only the key that it has opened, so after any
// other write it has to search again.
export function noteWrite(key) {
  for (const place of places.values()) if (place.opened !== key) place.listing = undefined;
}

// Call this whenever the address has changed; `from` is the previous one. It marks each new entry
// of the history, so an entry with a mark has been reached by the browser's Back or Forward.
export function noteArrival(from) {
  if (!history.state) {
    history.replaceState({ from: inheritedFrom ?? from }, "");
    // A link such as "Next page" opens a list at its top, even if the user has been there before.
    if (location.hash !== returningTo) places.delete(location.hash);
  }
  returningTo = undefined;
  inheritedFrom = undefined;
}

// Shows another key instead of the current one. If a filter that covers both has led here, Back
// still returns to that filter.
export function switchToKey(key, by) {
  const list = places.get(history.state?.from);
  if (list?.has && key.startsWith(list.prefix)) inheritedFrom = history.state.from;
  location.replace(address("value", { key, by }));
}

// Returns the address of a folder's list, with the page, order and filter that it last had.
function lastListOf(prefix, by) {
  const found = [...places].findLast(([, place]) => place.prefix === prefix && place.by === by);
  return found?.[0] ?? address("keys", { prefix, by });
}

// Leaves a key for the list from which it was opened. If there is none, it goes to the folder.
export function returnToList(folder, by) {
  if (history.state?.from?.startsWith("#keys")) return history.back();
  returningTo = lastListOf(withinToken(folder), by);
  location.replace(returningTo);
}

// Links to the folders above a key or a prefix.
export function crumbs(key, by) {
  function link(prefix, text) {
    // In a list, its own crumb leads to its first page.
    if (prefix === key) return el("a", { href: address("keys", { prefix, by }) }, text);
    const href = lastListOf(prefix, by);
    return el("a", { href, onclick: () => (returningTo = href) }, text);
  }

  const links = [link(session.prefix, showKey(session.prefix, 40) || "All keys")];
  for (let from = session.prefix.length, to; links.length < 12; from = to) {
    to = key.indexOf(by || "/", from) + 1;
    if (!to) break;
    links.push(link(key.slice(0, to), showKey(key.slice(from, to), 40)));
  }
  return el("div.crumbs", links);
}
