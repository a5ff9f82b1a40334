// Turns a value into the text that the editor shows, and the edited text back into a value.

import { indentJson, isJson } from "./format.js";

const BOM = "\ufeff";
const MOST_LINES = 50000; // with many more, a textarea freezes the tab for seconds
const LINE_END = /\r\n?|\n/g;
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

// Turns each LF of an edited text back into the line end that `stored` has there. Lines are matched
// from the top as far as the first change, and from the bottom after that.
function restoreLineEnds(edited, stored) {
  const [oldLines, ends] = [stored.split(LINE_END), stored.match(LINE_END) ?? ["\n"]];
  const lines = edited.split("\n");
  const firstChange = lines.findIndex((line, at) => line !== oldLines[at]);
  const added = lines.length - oldLines.length;
  const endOf = (at) => ends[firstChange < 0 || at < firstChange ? at : at - added] ?? ends[0];
  return lines.map((line, at) => (at ? endOf(at - 1) + line : line)).join("");
}

// Prepares a text for a textarea, which knows only LF as the end of a line. Returns undefined if
// an edit would alter the other lines. Otherwise the result has:
//
//   shown           the text for the textarea: without a BOM, and indented if isOneLineJson
//   isJson          whether that is a JSON object or array
//   isTooLong       whether it is shown as it is nevertheless, because of MOST_LINES
//   isOneLineJson   whether it is JSON that joining its lines restores exactly
//   toValue         (edited, onOneLine) => the text to store
export function makeEditable(stored) {
  const bom = stored.startsWith(BOM) ? BOM : "";
  const body = stored.slice(bom.length);
  const text = body.replace(LINE_END, "\n");
  const wasJson = isJson(text);
  // In JSON, line ends are only layout, so it doesn't matter which kind a new line gets.
  if (!wasJson && body !== text && body !== text.replaceAll("\n", "\r\n")) return undefined;

  const gap = wasJson && findGap(text);
  const join = (json) => changeInside(json, (inside) => joinLines(inside, gap));
  const isOneLineJson = wasJson && join(text) === text;
  const indented = isOneLineJson ? changeInside(text, indent) : text;
  const isTooLong = isOneLineJson && indented.split("\n").length > MOST_LINES;
  const shown = isTooLong ? text : indented;

  function toValue(edited, onOneLine) {
    if (onOneLine && !hasOneLine(edited) && isJson(edited)) edited = join(edited);
    return bom + restoreLineEnds(edited, body);
  }

  return { shown, isJson: wasJson, isTooLong, isOneLineJson, toValue };
}
