// Keys: a page of a range. The server lists and searches, so no key seems absent that is not.

import {bytesOf, json, may, readRange, request, session} from "./api.js";
import {$, action, address, ask, button, crumbs, el, empty, expiry, fill, groupNote, keyInput,
  keyLink, report, row, table} from "./page.js";
import {plural, readKey, showKey, size} from "./text.js";

const COLUMNS = ["Key", "Size", "Revision", "Expires"];

export async function showKeys(main, {prefix, by, cursor}, signal) {
  if (![":", "none"].includes(by)) by = undefined;
  const input = keyInput("Prefix", prefix, "Keys that begin with…");
  const separator = el("select", {ariaLabel: "Folders"}, new Option("Folders at /", ""),
    new Option("Folders at :", ":"), new Option("No folders", "none"));
  const create = may("write") && el("a.button.primary", "New key");
  const list = el("div");
  let typing, loading;

  const here = (changes) => address("keys", {prefix, by, ...changes});
  const read = (query, stop = signal) =>
    json(readRange("kv/range", {prefix64: prefix, ...query}, stop));
  const count = async () => plural((await read({count_only: true})).count, "key");

  function drawItem(item) {
    const from = by === "none" ? 0 : prefix.lastIndexOf(by ?? "/") + 1;
    const key = bytesOf(item, "key");
    if (key) return row(keyLink(key, from, by), size(item.size), item.revision, expiry(item));
    const folder = bytesOf(item, "prefix");
    const name = showKey(folder.slice(from), 200);
    return row(el("a.folder", {href: here({prefix: folder})}, name), "", "", "");
  }

  async function askToDelete() {
    const [doomed, keys] = [prefix, await count()];
    if (signal.aborted || prefix !== doomed) return;
    const typed = keyInput("The prefix", "", "");
    const submit = el("button.danger", {disabled: true}, `Delete ${keys}`);
    typed.oninput = () => submit.disabled = readKey(typed.value) !== doomed;
    const question = el("p", "All keys that begin with ", el("code", showKey(doomed)),
      session.group && ` in group ${session.group}`,
      " will be deleted for good. Type this prefix to confirm.");
    ask(`Delete ${keys}?`, [question, typed], submit, async () => {
      await request("kv", {prefix64: doomed, group: session.group}, {method: "DELETE"});
      search();
    });
  }

  function drawTools() {
    const counter = button("Count", async () => {
      fill(counter, "Counting…");
      fill(counter, await count().finally(() => fill(counter, "Count")));
    });
    return el("div.group", counter, el("a.button", {href: address("live", {prefix})}, "Follow"),
      prefix && may("write") && button("Delete all…", askToDelete, "risky"));
  }

  function drawNothing() {
    if (prefix) return empty("No key begins with this", el("p", el("code", showKey(prefix, 200))));
    return empty("No keys yet", may("write") && el("p", "Make one with “New key”, or with ",
      el("code", "varve put hello world")));
  }

  async function load() {
    loading?.abort();
    loading = new AbortController();
    if (create) create.href = address("new", {prefix, by});
    list.classList.add("stale");
    const delimiter = by !== "none" && (by ?? "/");
    const stop = AbortSignal.any([signal, loading.signal]);
    let page = {next_cursor: cursor};
    // In a sharded store a page can be empty although more keys follow.
    do page = await read({delimiter, cursor: page.next_cursor, keys_only: true, limit: 100}, stop);
    while (page.truncated && !page.count);
    const rows = page.items.map(drawItem);
    const head = el("div.tabs", crumbs(prefix, by), rows.length > 0 && drawTools());
    const body = rows.length ? table("keys", COLUMNS, rows) : drawNothing();
    fill(list, groupNote(), el("section.card.list", head, body), el("div.bar.end",
      cursor && el("a.button", {href: here()}, "First page"),
      page.truncated && el("a.button", {href: here({cursor: page.next_cursor})}, "Next page")));
    list.classList.remove("stale");
  }

  function search() {
    clearTimeout(typing);
    if (signal.aborted) return;
    [prefix, by, cursor] = [readKey(input.value), separator.value || undefined, undefined];
    history.replaceState(null, "", here());
    $("#problem").hidden = true;
    load().catch(report);
  }

  separator.value = by ?? "";
  separator.onchange = search;
  input.oninput = () => {
    clearTimeout(typing);
    typing = setTimeout(search, 200);
  };
  fill(main, el("form.bar", {onsubmit: action(search)}, input, separator, create), list);
  await load();
}
