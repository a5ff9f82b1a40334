// The buttons that copy a key, a value or a token.

import { $, action, el, fill, svg } from "./dom.js";
import { decodeKey, showKey } from "./format.js";

const NOTE_MS = 2500;
const TWO_SHEETS = "M5.5 5.5h8v8h-8zM10.5 3.5v-1h-8v8h1";

let hidingNote;

// A page on plain HTTP has no navigator.clipboard, except on localhost. The older command works
// everywhere. Its event takes the text as it is, whereas a hidden textarea would drop each CR.
async function writeClipboard(text) {
  if (navigator.clipboard) return navigator.clipboard.writeText(text);
  let isCopied = false;
  const supply = (event) => {
    event.clipboardData.setData("text/plain", text);
    event.preventDefault();
    isCopied = true;
  };
  // While the caret is in a password field, the command reports success but sends no event.
  getSelection().removeAllRanges();
  addEventListener("copy", supply);
  document.execCommand("copy");
  removeEventListener("copy", supply);
  if (!isCopied) throw new Error("The browser does not let this page copy. Copy the text by hand.");
}

// The note is a popover, so that it also appears in front of a dialog.
function showNote(text) {
  const note = fill($("#copied"), text);
  note.togglePopover(false);
  note.showPopover();
  clearTimeout(hidingNote);
  hidingNote = setTimeout(() => note.togglePopover(false), NOTE_MS);
}

// Makes a button that copies the result of `getText`, which may be a promise. `what` is a noun
// such as "value". Without a `label`, the button shows only an icon.
export function copyButton(what, getText, label) {
  const onclick = action(async () => {
    await writeClipboard(await getText());
    showNote(`Copied the ${what}`);
  });
  const title = `Copy ${what}`;
  const icon = svg("svg", { viewBox: "0 0 16 16" }, svg("path", { d: TWO_SHEETS }));
  return el(
    label ? "button" : "button.copy",
    { type: "button", title, ariaLabel: title, onclick },
    label ?? icon,
  );
}

// A key that cannot be pasted as it is gets the escapes that the console's fields understand.
export function copyKeyButton(key) {
  const text = decodeKey(key);
  const isPlain = text !== undefined && !/\p{Cc}/u.test(text);
  return isPlain
    ? copyButton("key", () => text)
    : copyButton("key with escapes", () => showKey(key));
}
