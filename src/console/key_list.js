// Keys: a page of a range. The server lists the keys, so no key seems absent that is not.

import { bytesOf, json, may, request } from "./api.js";
import { copyCurlButton, copyKeyButton } from "./clipboard.js";
import { Listing, findPreviousPage, nameOf, rangeQuery } from "./key_paging.js";
import {
  $,
  action,
  address,
  ask,
  button,
  changed,
  el,
  empty,
  expiry,
  fill,
  keyInput,
  keyLink,
  readAddress,
  readOnlyNotice,
  readPrefix,
  report,
  row,
  table,
} from "./dom.js";
import { crumbs, placeAt, rememberPlace } from "./list_position.js";
import { showPreviews } from "./value_preview.js";
import { startSearch } from "./search.js";
import { withShortcut } from "./shortcuts.js";
import { plural, readKey, showKey, size } from "./format.js";

const COLUMNS = ["Key", "Value", "Size", "Revision", "Changed", "Expires"];
const TYPING_PAUSE_MS = 200;

const usage = ({ count, bytes }) => `${plural(count, "key")} · ${size(bytes)}`;

export async function showKeys(main, { prefix, by, has, reverse, after }, signal) {
  if (![":", "none"].includes(by)) by = undefined;
  reverse = reverse === "true";
  const input = keyInput("Prefix", prefix, "Keys that begin with…");
  const filter = withShortcut("/", keyInput("Filter", has ?? "", "Name contains…"));
  const separator = el(
    "select",
    { ariaLabel: "Folders" },
    new Option("Folders by /", ""),
    new Option("Folders by :", ":"),
    new Option("No folders", "none"),
  );
  const reverser = button("Reverse", reverseOrder);
  const create = may("write") && el("a.button.primary", "New key");
  const list = el("div");
  let shownAt = location.hash;
  let awaitedPlace = placeAt(shownAt); // where the user was, until the list has returned there
  let listing; // the page that is shown
  let opened; // the key or folder by which the user leaves the list
  let typing; // the timer that applies the form
  let loading; // aborts the reading of `listing`

  const view = () => ({ prefix, by, has, reverse, after });
  const here = (changes) => address("keys", { ...view(), after: undefined, ...changes });
  const count = (prefix64, stop = signal) =>
    json(request("kv/range", { prefix64, count_only: true }, { signal: stop }));

  function drawItem(item) {
    const from = by === "none" ? 0 : prefix.lastIndexOf(by ?? "/") + 1;
    const name = nameOf(item);
    const isKey = Boolean(bytesOf(item, "key"));
    const link = isKey
      ? keyLink(name, from, by)
      : el("a.folder", { href: here({ prefix: name }) }, showKey(name.slice(from), 200));
    link.onclick = () => (opened = name);
    if (!isKey) return row(link, "", "", "", "", "");

    // Tab goes from key to key. For the keyboard, the key's own screen has this button too.
    const copier = Object.assign(copyKeyButton(name), { tabIndex: -1 });
    return row(
      el("div.name", link, copier),
      "",
      size(item.size),
      item.revision,
      changed(item),
      expiry(item),
    );
  }

  // One folder after the other, because the server reads each of their keys.
  async function showSizes(items, rows, stop) {
    for (const [at, item] of items.entries()) {
      const folder = bytesOf(item, "prefix");
      if (!folder) continue;
      const { count: keys, bytes } = await count(folder, stop);
      fill(rows[at].cells[2], size(bytes), el("small", plural(keys, "key")));
    }
  }

  async function askToDelete() {
    const doomed = prefix;
    const keys = plural((await count(prefix)).count, "key");
    if (signal.aborted || prefix !== doomed) return;
    const typed = keyInput("The prefix", "", "");
    const submit = el("button.danger", { disabled: true }, `Delete ${keys}`);
    typed.oninput = () => (submit.disabled = readKey(typed.value) !== doomed);
    const question = el(
      "p",
      "All keys that begin with ",
      el("code", showKey(doomed)),
      " will be deleted permanently. Type this prefix to confirm.",
    );
    ask(`Delete ${keys}?`, [question, typed], submit, async () => {
      await request("kv", { prefix64: doomed }, { method: "DELETE" });
      applyForm();
    });
  }

  function drawTools(sizes) {
    const counter = button("Count", async () => {
      fill(counter, "Counting…");
      fill(counter, usage(await count(prefix).finally(() => fill(counter, "Count"))));
    });
    return el(
      "div.group",
      counter,
      sizes && button("Folder sizes", sizes),
      el("a.button", { href: address("live", { prefix }) }, "Follow"),
      copyCurlButton("kv/range", rangeQuery(view())),
      prefix && may("write") && button("Delete all…", askToDelete, "risky"),
    );
  }

  function drawNothing() {
    if (after) return empty("No more keys");
    if (prefix) {
      return empty("No key begins with this prefix", el("p", el("code", showKey(prefix, 200))));
    }
    return empty(
      "No keys yet",
      may("write") &&
        el("p", "Create one with “New key”, or with ", el("code", "varve put hello world")),
    );
  }

  // A filter has no previous page, because finding its beginning would be another search.
  function drawPageLinks(stop) {
    const goBack = async () =>
      location.assign(here({ after: await findPreviousPage(view(), stop) }));
    return [
      after && el("a.button", { href: here() }, "First page"),
      after && !has && button("Previous page", goBack),
      listing.following &&
        el("a.button", { href: here({ after: nameOf(listing.page.at(-1)) }) }, "Next page"),
    ];
  }

  function drawList(tools, body, pageLinks) {
    fill(list, el("section.card.list", el("div.tabs", crumbs(prefix, by), tools), body), pageLinks);
    list.classList.remove("stale");
  }

  // Scrolls to where the user was, and focuses the row that they opened. If that has been deleted,
  // its neighbour takes its place.
  function returnToPlace() {
    if (!awaitedPlace) return;
    const { scroll, opened: name } = awaitedPlace;
    const reaches = (item) => (reverse ? nameOf(item) <= name : nameOf(item) >= name);
    const at = name ? listing.page.findIndex(reaches) : -1;
    // A search may still find that row.
    if (at < 0 && !listing.isComplete && !listing.isStopped) return;
    awaitedPlace = undefined;
    // The user has begun something else meanwhile.
    if (document.activeElement.matches("main *")) return;
    scrollTo(0, scroll);
    // With an index of -1, that row was the last one, and so is its neighbour now.
    if (name) [...list.querySelectorAll("td a")].at(at)?.focus();
  }

  async function showPage(stop) {
    while (!listing.isComplete) await listing.readMore(stop);
    const items = listing.page;
    const rows = items.map(drawItem);
    const hasFolders = items.some((item) => bytesOf(item, "prefix"));
    drawList(
      rows.length > 0 && drawTools(hasFolders && (() => showSizes(items, rows, stop))),
      rows.length ? table("keys", COLUMNS, rows) : drawNothing(),
      el("div.bar.end", drawPageLinks(stop)),
    );
    returnToPlace();
    showPreviews(items, rows, true, stop).catch(report);
  }

  // The usual tools act on the whole prefix, so they would mislead beside a filter.
  async function showMatches(stop) {
    if (awaitedPlace?.listing) {
      listing = awaitedPlace.listing;
      await listing.refresh(awaitedPlace.opened, stop);
    }
    const matches = table("keys", COLUMNS, []);
    const pageLinks = el("div.bar.end");
    const onProgress = () => {
      if (listing.isComplete) fill(pageLinks, drawPageLinks(stop));
      returnToPlace();
    };
    const { tools, nothing } = startSearch(listing, { table: matches, drawItem, onProgress }, stop);
    drawList(tools, [matches, nothing], fill(pageLinks, drawPageLinks(stop)));
    returnToPlace();
  }

  function load() {
    loading?.abort();
    loading = new AbortController();
    listing = new Listing(view());
    reverser.ariaPressed = reverse;
    if (create) create.href = address("new", { prefix, by });
    list.classList.add("stale");
    const stop = AbortSignal.any([signal, loading.signal]);
    return has ? showMatches(stop) : showPage(stop);
  }

  // Shows what the form asks for, from the first page, or from the page after `start`.
  function applyForm(start) {
    clearTimeout(typing);
    if (signal.aborted) return;
    prefix = readPrefix(input);
    by = separator.value || undefined;
    after = start;
    has = readKey(filter.value);
    history.replaceState(history.state, "", here({ after }));
    shownAt = location.hash;
    awaitedPlace = undefined;
    opened = undefined;
    $("#problem").hidden = true;
    return load().catch(report);
  }

  // The first page turns into the other end of the list. A later page keeps its keys: it
  // then begins after the item that has followed it so far.
  function reverseOrder() {
    reverse = !reverse;
    return applyForm(after && listing.following);
  }

  function notePlace() {
    // The user has left before the list could return to their place, so that place still holds.
    if (awaitedPlace && !opened) return;
    // The browser's Forward opens a key without a click. The address is already that key's.
    opened ??= readAddress()[1].key;
    const matches = has && listing.page.map(nameOf).includes(opened) ? listing : undefined;
    rememberPlace(shownAt, { prefix, by, has, scroll: scrollY, opened, listing: matches });
  }

  signal.addEventListener("abort", notePlace);
  filter.type = "search";
  separator.value = by ?? "";
  separator.onchange = () => applyForm();
  input.oninput = filter.oninput = () => {
    clearTimeout(typing);
    typing = setTimeout(applyForm, TYPING_PAUSE_MS);
  };
  // A form with two fields reacts to Enter only if it has a submit button.
  fill(
    main,
    el(
      "form.bar",
      { onsubmit: action(applyForm) },
      input,
      filter,
      separator,
      reverser,
      create,
      el("input", { type: "submit", hidden: true }),
    ),
    readOnlyNotice(),
    list,
  );
  await load();
}
