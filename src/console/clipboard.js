// The buttons that copy a key, a value, a token or a command.

import { BASE, session } from "./api.js";
import { $, action, el, fill, svg } from "./dom.js";
import { plainText, showKey, to64, toPercent } from "./format.js";

const NOTE_MS = 2500;
const READABLE_KEY_BYTES = 1024; // with percent signs, two much longer keys overflow a URL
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
  if (!isCopied) throw new Error("The browser blocked clipboard access. Copy the text manually.");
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
  return plainText(key)
    ? copyButton("key", () => plainText(key))
    : copyButton("key with escapes", () => showKey(key));
}

// Returns a query parameter without any character that a shell or curl would interpret. A key,
// whose parameter ends in 64, is given as text where that is possible, so that people can edit it.
function formatParameter([name, value]) {
  if (!name.endsWith("64")) return `${name}=${toPercent(String(value))}`;
  const isReadable = plainText(value) && value.length <= READABLE_KEY_BYTES;
  return isReadable ? `${name.replace("64", "")}=${toPercent(value)}` : `${name}=${to64(value)}`;
}

// Makes a button that copies a GET as a command for a POSIX shell. The arguments are those of
// `request`. Commands end up in chats and histories, so a variable stands for the token. Other
// users can see curl's arguments with ps, so the shell's own echo pipes the header to it.
export function copyCurlButton(path, query) {
  const given = Object.entries({ ...query, encoding: "utf8" }).filter(([, value]) => value);
  const url = `${BASE.origin}${BASE.pathname}${path}?${given.map(formatParameter).join("&")}`;
  const curl = session.name ? 'echo "Authorization: Bearer $TOKEN" | curl -H @-' : "curl";
  const command = `${curl} '${url.replaceAll("'", "%27")}'`;
  return copyButton("curl command", () => command, "Copy as curl");
}
