// Keys: a page of a range. The server lists and searches, so no key seems absent that is not.

import {bytesOf, json, may, request} from "./api.js";
import {$, action, address, ask, button, changed, crumbs, el, empty, expiry, fill, keyInput,
  keyLink, report, row, table} from "./page.js";
import {showPreviews} from "./preview.js";
import {plural, readKey, showKey, size} from "./text.js";

const COLUMNS = ["Key", "Value", "Size", "Revision", "Changed", "Expires"];
const PAGE_KEYS = 100;
const FILTERED_KEYS = 20000; // that one page of a filter looks at

const lowerCase = (key) => key.replace(/[A-Z]/g, (letter) => letter.toLowerCase());
const usage = ({count, bytes}) => `${plural(count, "key")} · ${size(bytes)}`;

export async function showKeys(main, {prefix, by, has, cursor}, signal) {
  if (![":", "none"].includes(by)) by = undefined;
  const input = keyInput("Prefix", prefix, "Keys that begin with…");
  const filter = keyInput("Filter", has ?? "", "Name contains…");
  const separator = el("select", {ariaLabel: "Folders"}, new Option("Folders at /", ""),
    new Option("Folders at :", ":"), new Option("No folders", "none"));
  const create = may("write") && el("a.button.primary", "New key");
  const list = el("div");
  let typing, loading;

  const here = (changes) => address("keys", {prefix, by, has, ...changes});
  const read = (query, stop = signal) =>
    json(request("kv/range", {prefix64: prefix, ...query}, {signal: stop}));
  const count = (prefix64, stop) => read({prefix64, count_only: true}, stop);

  function drawItem(item) {
    const from = by === "none" ? 0 : prefix.lastIndexOf(by ?? "/") + 1;
    const key = bytesOf(item, "key");
    if (key) {
      return row(keyLink(key, from, by), "", size(item.size), item.revision, changed(item),
        expiry(item));
    }
    const folder = bytesOf(item, "prefix");
    const name = showKey(folder.slice(from), 200);
    return row(el("a.folder", {href: here({prefix: folder})}, name), "", "", "", "", "");
  }

  // One folder after the other, because the server reads each of their keys.
  async function showSizes(items, rows, stop) {
    for (const [at, item] of items.entries()) {
      const folder = bytesOf(item, "prefix");
      if (!folder) continue;
      const {count: keys, bytes} = await count(folder, stop);
      fill(rows[at].cells[2], size(bytes), el("small", plural(keys, "key")));
    }
  }

  async function askToDelete() {
    const [doomed, keys] = [prefix, plural((await count(prefix)).count, "key")];
    if (signal.aborted || prefix !== doomed) return;
    const typed = keyInput("The prefix", "", "");
    const submit = el("button.danger", {disabled: true}, `Delete ${keys}`);
    typed.oninput = () => submit.disabled = readKey(typed.value) !== doomed;
    const question = el("p", "All keys that begin with ", el("code", showKey(doomed)),
      " will be deleted permanently. Type this prefix to confirm.");
    ask(`Delete ${keys}?`, [question, typed], submit, async () => {
      await request("kv", {prefix64: doomed}, {method: "DELETE"});
      search();
    });
  }

  function drawTools(sizes) {
    const counter = button("Count", async () => {
      fill(counter, "Counting…");
      fill(counter, usage(await count(prefix).finally(() => fill(counter, "Count"))));
    });
    return el("div.group", counter, sizes && button("Folder sizes", sizes),
      el("a.button", {href: address("live", {prefix})}, "Follow"),
      prefix && may("write") && button("Delete all…", askToDelete, "risky"));
  }

  function drawNothing(page) {
    if (has) return empty(page.truncated ? "No match so far" : "No match");
    if (prefix) return empty("No key begins with this", el("p", el("code", showKey(prefix, 200))));
    return empty("No keys yet", may("write") && el("p", "Make one with “New key”, or with ",
      el("code", "varve put hello world")));
  }

  async function readPage(stop) {
    const query = {delimiter: by !== "none" && (by ?? "/"), keys_only: true, limit: PAGE_KEYS};
    return read({...query, cursor}, stop);
  }

  // The server finds only beginnings, so the page reads names, in all folders, and compares them.
  async function readMatches(stop) {
    const matches = (item) => lowerCase(bytesOf(item, "key")).includes(lowerCase(has));
    let [page, items, searched] = [{next_cursor: cursor}, [], 0];
    do {
      page = await read({keys_only: true, limit: 1000, cursor: page.next_cursor}, stop);
      items.push(...page.items.filter(matches));
      searched += page.count;
    } while (page.truncated && items.length < PAGE_KEYS && searched < FILTERED_KEYS);
    return {...page, items, searched};
  }

  async function load() {
    loading?.abort();
    loading = new AbortController();
    if (create) create.href = address("new", {prefix, by});
    list.classList.add("stale");
    const stop = AbortSignal.any([signal, loading.signal]);
    const page = await (has ? readMatches(stop) : readPage(stop));
    const rows = page.items.map(drawItem);

    // The tools act on the whole prefix, so they would mislead beside a filter.
    const hasFolders = page.items.some((item) => bytesOf(item, "prefix"));
    const tools = has
      ? el("small", `${plural(page.searched, "key")} searched`, page.truncated && "; more follow")
      : rows.length > 0 && drawTools(hasFolders && (() => showSizes(page.items, rows, stop)));
    const head = el("div.tabs", crumbs(prefix, by), tools);
    const body = rows.length ? table("keys", COLUMNS, rows) : drawNothing(page);
    fill(list, el("section.card.list", head, body), el("div.bar.end",
      cursor && el("a.button", {href: here()}, "First page"),
      page.truncated && el("a.button", {href: here({cursor: page.next_cursor})}, "Next page")));
    list.classList.remove("stale");
    showPreviews(page.items, rows, !has, stop).catch(report);
  }

  function search() {
    clearTimeout(typing);
    if (signal.aborted) return;
    [prefix, by, cursor] = [readKey(input.value), separator.value || undefined, undefined];
    has = readKey(filter.value);
    history.replaceState(null, "", here());
    $("#problem").hidden = true;
    load().catch(report);
  }

  separator.value = by ?? "";
  separator.onchange = search;
  input.oninput = filter.oninput = () => {
    clearTimeout(typing);
    typing = setTimeout(search, 200);
  };
  fill(main, el("form.bar", {onsubmit: action(search)}, input, filter, separator, create), list);
  await load();
}
