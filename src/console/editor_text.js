// Turns a value into the text that the editor shows, and the edited text back into a value.

import { indentJson, isJson } from "./format.js";

const BOM = "\ufeff";
const MOST_LINES = 50000; // with many more, a textarea freezes the tab for seconds
const INDENTED = /^\s*[{[]\n[ \t]/;
// A string, or a colon or comma with the white space behind it, or other white space.
const STRING_OR_SPACE = /("(?:[^"\\]|\\.)*")|([:,])\s*|\s+/g;

// Applies `change` to a text, but keeps the white space around it, such as a final line feed.
function changeInside(text, change) {
  const start = text.length - text.trimStart().length;
  const end = text.trimEnd().length;
  return text.slice(0, start) + change(text.slice(start, end)) + text.slice(end);
}

const indent = (json) =>
  indentJson(json)
    .map(([text]) => text)
    .join("");
const hasOneLine = (text) => !text.trim().includes("\n");

// Removes the white space between the tokens of valid JSON. `gap` follows each colon and comma.
const joinLines = (json, gap) =>
  json.replace(STRING_OR_SPACE, (_, string, mark) => string ?? (mark ? mark + gap : ""));

// Returns the `gap` of a text's style, which its first colon or comma outside of strings decides.
function findGap(json) {
  const first = [...json.matchAll(STRING_OR_SPACE)].find(([, , mark]) => mark);
  return first?.[0].length > 1 ? " " : "";
}

// Prepares a text for a textarea, which knows only LF as the end of a line. Returns undefined if
// an edit would alter the other lines. Otherwise the result has:
//
//   shown           the text for the textarea: without a BOM, and indented if it is JSON
//   isJson          whether that is a JSON object or array
//   isTooLong       whether it is JSON that is shown as it is, because of MOST_LINES
//   isOneLineJson   whether it is JSON that was stored on one line
//   toValue         (edited, onOneLine) => the text to store
export function makeEditable(stored) {
  const bom = stored.startsWith(BOM) ? BOM : "";
  const text = stored.slice(bom.length).replace(/\r\n?/g, "\n");
  const lineEnd = ["\n", "\r\n"].find((end) => bom + text.replaceAll("\n", end) === stored);
  const wasJson = isJson(text);
  // In JSON, line ends are only layout, so it may have mixed ones.
  if (!lineEnd && !wasJson) return undefined;

  // JSON that somebody has indented keeps their style.
  const needsIndenting = wasJson && !INDENTED.test(text);
  const indented = needsIndenting ? changeInside(text, indent) : text;
  const isTooLong = needsIndenting && indented.split("\n").length > MOST_LINES;
  const shown = isTooLong ? text : indented;
  const isOneLineJson = wasJson && hasOneLine(text);

  function toValue(edited, onOneLine) {
    if (edited === shown && onOneLine === isOneLineJson) return stored;
    if (onOneLine && !hasOneLine(edited) && isJson(edited)) {
      edited = changeInside(edited, (json) => joinLines(json, findGap(text)));
    }
    return bom + edited.replaceAll("\n", lineEnd ?? "\n");
  }

  return { shown, isJson: wasJson, isTooLong, isOneLineJson, toValue };
}
