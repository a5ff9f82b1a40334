// What the screens share. Data reaches the page only as text nodes and as values of inputs.

import { may, now, session, withinToken } from "./api.js";
import {
  duration,
  exactDuration,
  fromPercent,
  plainText,
  readKey,
  showKey,
  toBytes,
  toPercent,
} from "./format.js";

export const $ = (selector) => document.querySelector(selector);

// Children that are false or undefined are left out.
export function fill(parent, ...children) {
  parent.replaceChildren(...children.flat().filter(Boolean));
  return parent;
}

// Replaces only the characters that differ. Inserting first keeps a selection that covers them.
function updateText(node, text) {
  const old = node.data;
  const most = Math.min(old.length, text.length);
  let [start, end] = [0, 0];
  while (start < most && old[start] === text[start]) start++;
  while (start + end < most && old.at(-1 - end) === text.at(-1 - end)) end++;
  node.insertData(start, text.slice(start, text.length - end));
  node.deleteData(text.length - end, old.length - start - end);
}

// Like `fill`, but changes the existing nodes where it can, so that they keep the user's selection
// and focus. It doesn't carry over event handlers.
export function update(parent, ...children) {
  const wanted = [...el("div", ...children).childNodes];
  for (const [at, node] of wanted.entries()) {
    const old = parent.childNodes[at];
    if (!old) parent.append(node);
    else if (old.nodeName !== node.nodeName) old.replaceWith(node);
    else if (node instanceof Text) updateText(old, node.data);
    else {
      for (const name of old.getAttributeNames())
        node.hasAttribute(name) || old.removeAttribute(name);
      for (const { name, value } of node.attributes) {
        // The Content Security Policy forbids setting a style as an attribute.
        if (name === "style") old.style.cssText = value;
        else old.setAttribute(name, value);
      }
      update(old, ...node.childNodes);
    }
  }
  while (parent.childNodes.length > wanted.length) parent.lastChild.remove();
  return parent;
}

// el("a.button", {href}, "text"): the properties are optional.
export function el(selector, ...children) {
  const [tag, ...classes] = selector.split(".");
  const properties = children[0]?.constructor === Object ? children.shift() : {};
  const element = Object.assign(document.createElement(tag), properties);
  element.classList.add(...classes.filter(Boolean));
  return fill(element, ...children);
}

export function svg(tag, attributes, ...children) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const name in attributes) element.setAttribute(name, attributes[name]);
  return fill(element, ...children);
}

export function row(...contents) {
  const cells = contents.map((content) => el("td", content));
  return el("tr", cells);
}

// `kind` is the table's class, and `names` are the headings of its columns.
export function table(kind, names, rows) {
  const headings = names.map((name) => el("th", name));
  return el("table." + kind, el("thead", el("tr", headings)), el("tbody", rows));
}

export const empty = (title, ...more) => el("div.empty", el("h2", title), ...more);

// Shows the Unix time `ms` as `describe(seconds from now)`. app.js calls `redraw` every second.
function relativeTime(ms, describe) {
  const redraw = () => update(time, describe(ms / 1000 - now()));
  const time = el("time", { title: new Date(ms).toLocaleString(), redraw });
  return redraw();
}

export function expiry({ expires_at, expires_at_ms = expires_at * 1000 }, lead = "in") {
  const describe = (left) => (left > 0 ? `${lead} ${exactDuration(left)}` : "expired");
  return expires_at && relativeTime(expires_at_ms, describe);
}

export const changed = (item) =>
  relativeTime(item.modified_at_ms, (seconds) => `${duration(-seconds)} ago`);

// Explains why a screen has no controls that write.
export const readOnlyNotice = () =>
  !may("write") &&
  el("p.notice", `The token ${session.name} is read-only: it doesn't have the "write" scope.`);

// The view is in the fragment: #keys?prefix=user/. No address leads outside the token's prefix.
export function address(screen, view = {}) {
  if ("prefix" in view) view = { ...view, prefix: withinToken(view.prefix) };
  const pairs = Object.entries(view).filter(([, value]) => value);
  const query = pairs.map(([name, value]) => `${name}=${toPercent(String(value))}`).join("&");
  return `#${screen}${query && "?"}${query}`;
}

export function readAddress() {
  const [, screen, query] = location.hash.match(/^#?([^?]*)\??(.*)/);
  const pairs = [...query.matchAll(/(\w+)=([^&]*)/g)];
  return [screen, Object.fromEntries(pairs.map(([, name, value]) => [name, fromPercent(value)]))];
}

export const keyLink = (key, from = 0, by) =>
  el("a", { href: address("value", { key, by }) }, showKey(key.slice(from) || key, 200));

export const consoleLink = (url, text) =>
  /^https?:\/\//.test(url) ? el("a", { href: `${url}/ui` }, text) : text;

export const keyInput = (label, key, placeholder) =>
  el("input.key", {
    value: showKey(key),
    ariaLabel: label,
    placeholder,
    spellcheck: false,
    autocapitalize: "off",
  });

// Reads a `keyInput` for a prefix. One that includes all of the token's keys stands for just those.
export function readPrefix(input) {
  const prefix = readKey(input.value);
  return session.prefix.startsWith(prefix) ? session.prefix : prefix;
}

// Makes a note for a `keyInput` that shows what its escapes turn the name into, if it has any.
export function escapeNote(input) {
  const note = el("p.muted", { role: "status" });
  const draw = () => {
    const key = readKey(input.value);
    const name = el("code", plainText(key) ?? showKey(key));
    fill(note, "With its escapes, this becomes ", name, ". For a backslash, type \\\\.");
    note.hidden = key === toBytes(input.value);
  };
  input.addEventListener("input", draw);
  draw();
  return note;
}

// Gives a hidden element these children, and shows it.
export function reveal(element, ...children) {
  fill(element, ...children);
  element.hidden = false;
}

// Shows a failure at the top of the page. A refused token leads to the sign-in instead.
export function report(error) {
  if (error.name === "AbortError") return;
  if (error.status === 401) return dispatchEvent(new Event("unauthorized"));
  reveal($("#problem"), error.message);
}

// Makes an event handler that shows its failure, and ignores events while it runs.
export function action(run) {
  let busy = false;
  return async (event) => {
    event.preventDefault();
    if (busy) return;
    busy = true;
    $("#problem").hidden = true;
    await Promise.resolve().then(run).catch(report);
    busy = false;
  };
}

export const button = (text, run, kind = "") =>
  el("button." + kind, { type: "button", onclick: action(run) }, text);

// A modal question. If `run` fails, it stays open and says why.
export function ask(title, body, submit, run) {
  const dialog = $("dialog");
  const close = () => fill(dialog).close();
  const failure = el("p.notice.bad", { role: "alert", hidden: true });
  let wasInDoubt = false;
  // If the user has closed the dialog in the meantime, it may be showing another question by now.
  const onsubmit = action(async () => {
    try {
      await run();
      if (failure.isConnected) close();
    } catch (error) {
      if (error.status === 401 || !failure.isConnected) throw error;
      reveal(failure, wasInDoubt && "Your earlier attempt may have succeeded. ", error.message);
      wasInDoubt ||= error.isInDoubt;
    }
  });
  // The second half of a double click was aimed at the button that opened the dialog.
  submit.addEventListener("click", (event) => event.detail > 1 && event.preventDefault());
  const heading = el("h2", { id: "question" }, title);
  const buttons = el("div.bar.end", button("Cancel", close), submit);
  fill(dialog, el("form", { onsubmit }, heading, body, failure, buttons));
  dialog.showModal();
}

// Returns whether the user may leave the editor. If they have changed anything, it asks them.
export const mayDiscardDraft = () => !$(".draft") || confirm("Discard your changes?");

// Waits for `ms`, and then for as long as the tab is hidden.
export async function rest(ms) {
  await new Promise((resolve) => setTimeout(resolve, ms));
  while (document.hidden) {
    await new Promise((resolve) => addEventListener("visibilitychange", resolve, { once: true }));
  }
}
