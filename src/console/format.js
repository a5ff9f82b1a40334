// Bytes and numbers as text. A key is a byte string: each of its characters is one byte.

const INVISIBLE = /((?:(?![\n\t\u200c\u200d])[\p{Cc}\p{Cf}\p{Zl}\p{Zp}])+)/u;
const SEQUENCE =
  /[\xc2-\xdf][\x80-\xbf]|[\xe0-\xef][\x80-\xbf]{2}|[\xf0-\xf4][\x80-\xbf]{3}|[^ -~]/g;
const JSON_TOKEN = /"(?:[^"\\]|\\.?)*"?|[{[]\s*[\]}]|[{}[\],:]|[^\s"{}[\],:]+/g;

const hex = (number, width = 2) => number.toString(16).padStart(width, "0");

export const toBytes = (text) =>
  Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join("");
export const to64 = (key) => btoa(key).replaceAll("+", "-").replaceAll("/", "_");
export const from64 = (text) => atob(text.replaceAll("-", "+").replaceAll("_", "/"));

export const toPercent = (key) => key.replace(/[^\w./:~-]/g, (c) => "%" + hex(c.charCodeAt(0)));
export const fromPercent = (text) =>
  text.replace(/%([\da-f]{2})/gi, (_, digits) => String.fromCharCode(parseInt(digits, 16)));

// Returns undefined unless the bytes are UTF-8. If they are `cut`, their last character may be.
export function decode(bytes, cut = false) {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes, {
      stream: cut,
    });
  } catch {
    return undefined;
  }
}

export const decodeKey = (key) => decode(Uint8Array.from(key, (c) => c.charCodeAt(0)));

// Returns a key as text that can be pasted as it is, or undefined if it isn't such a text.
export function plainText(key) {
  const text = decodeKey(key);
  return /\p{Cc}/u.test(text) ? undefined : text;
}

function escaped(text) {
  const codes = Array.from(text, (c) => c.codePointAt(0));
  return codes.map((code) => (code < 128 ? `\\x${hex(code)}` : `\\u{${hex(code)}}`)).join("");
}

// A key for people, with escapes for what they could not see or type. readKey reverses it.
export function showKey(key, length = Infinity) {
  const shown = key
    .slice(0, length)
    .replaceAll("\\", "\\\\")
    .replace(SEQUENCE, (sequence) => {
      const text = decodeKey(sequence);
      if (!text) return Array.from(sequence, (c) => `\\x${hex(c.charCodeAt(0))}`).join("");
      return /[\p{C}\p{Z}]/u.test(text) ? escaped(text) : text;
    });
  return key.length > length ? shown + "…" : shown;
}

export function readKey(text) {
  return toBytes(text).replace(
    /\\(?:\\|x([\da-f]{2})|u\{((?:10|[\da-f])?[\da-f]{1,4})\})/gi,
    (_, byte, code) => {
      if (byte) return String.fromCharCode(parseInt(byte, 16));
      return code ? toBytes(String.fromCodePoint(parseInt(code, 16))) : "\\";
    },
  );
}

// Returns texts that complete one that was cut off. If it begins like JSON, one of them is valid.
function completeJson(text) {
  const tokens = text.match(JSON_TOKEN);
  const closers = [];
  for (const token of tokens) {
    if (token === "{" || token === "[") closers.push(token === "{" ? "}" : "]");
    if (token === "}" || token === "]") closers.pop();
  }
  const end = closers.reverse().join("");

  // The last token may be part of a string, a number, or a literal, so a whole one stands in.
  const last = tokens.at(-1);
  const whole = last.replace(/^".*$/, '""').replace(/^([-\d][-+.\deE]*|[tfn][a-z]{0,4})$/, "0");
  const start = text.slice(0, text.lastIndexOf(last)) + whole;
  return ["", "0", ":0", '"":0'].map((missing) => start + missing + end);
}

function parses(text) {
  try {
    return Boolean(JSON.parse(text));
  } catch {
    return false;
  }
}

// Whether the text is a JSON object or array. If it is `cut`, all that there is of it must fit one.
export const isJson = (text, cut = false) =>
  /^\s*[{[]/.test(text) && (cut ? completeJson(text) : [text]).some(parses);

// Returns the JSON as a list of [text, class]. It changes only the white space between the tokens,
// whereas JSON.parse would round numbers, resolve escapes, and drop or reorder members.
export function indentJson(text) {
  const tokens = text.match(JSON_TOKEN) ?? [];
  let depth = 0;
  function newLine(step) {
    depth += step;
    return "\n" + "  ".repeat(Math.max(0, Math.min(depth, 24)));
  }
  return tokens.map((token, at) => {
    if (token === "{" || token === "[") return [token + newLine(1)];
    if (token === "}" || token === "]") return [newLine(-1) + token];
    if (token === ",") return [token + newLine(0)];
    if (token === ":") return [": "];
    if (tokens[at + 1] === ":") return [token, ""]; // the name of a member
    return [token, token[0] === '"' ? "string" : "number"];
  });
}

// The three views of a value are lists of [text, class].

export function asText(text, kind) {
  if (!INVISIBLE.test(text)) return [[text, kind]];
  return text
    .split(INVISIBLE)
    .map((part, at) => (at % 2 ? [escaped(part), "escape"] : [part, kind]));
}

export const asJson = (text) => indentJson(text).flatMap(([token, kind]) => asText(token, kind));

export function asHex(bytes) {
  const lines = [];
  for (let at = 0; at < bytes.length; at += 16) {
    const row = [...bytes.subarray(at, at + 16)];
    const digits = row
      .map((byte) => hex(byte))
      .join(" ")
      .padEnd(47);
    const letters = String.fromCharCode(...row).replace(/[^ -~]/g, ".");
    lines.push([hex(at, 4), "muted"], [`  ${digits}  ${letters}\n`]);
  }
  return lines;
}

const exact = new Intl.NumberFormat("en");
const rough = new Intl.NumberFormat("en", { maximumSignificantDigits: 2 });

export const number = (value) => exact.format(value >= 10 ? Math.round(value) : value.toFixed(1));
export const plural = (count, one, many = one + "s") =>
  `${number(count)} ${count === 1 ? one : many}`;

// `units` are pairs of a name and the number of these units in the next one.
function scale(value, ...units) {
  while (value >= units[0][1]) value /= units.shift()[1];
  return [value, units[0][0]];
}

export function size(bytes) {
  const [value, unit] = scale(bytes, ["B", 1024], ["KiB", 1024], ["MiB", 1024], ["GiB"]);
  return `${number(value)} ${unit}`;
}

export function latency(seconds) {
  const [value, unit] = scale(seconds * 1e6, ["µs", 1000], ["ms", 1000], ["s"]);
  return `${rough.format(value)} ${unit}`;
}

export function duration(seconds) {
  const [value, unit] = scale(Math.max(seconds, 0), ["s", 60], ["min", 60], ["h", 24], ["d"]);
  return `${number(Math.floor(value))} ${unit}`;
}

// Returns a text such as "1 d 12 h 00 min 05 s". The zeros keep its width steady as it counts down.
export function exactDuration(seconds) {
  const part = (unit, limit) => String(Math.floor(seconds / unit) % limit).padStart(2, "0");
  const time = `${part(3600, 24)} h ${part(60, 60)} min ${part(1, 60)} s`;
  return `${part(86400, Infinity)} d ${time}`.replace(/^(00 \w+ )*0?/, "");
}

const TIME_UNITS = [
  [/^(ms|msecs?|milliseconds?)$/i, 1],
  [/^(s|secs?|seconds?)$/i, 1e3],
  [/^(m|mins?|minutes?)$/i, 60e3],
  [/^(h|hrs?|hours?)$/i, 3600e3],
  [/^(d|days?)$/i, 86400e3],
  [/^(w|weeks?)$/i, 604800e3],
];

// Returns the milliseconds of a time to live such as 1h30m or 1.5 days, or throws.
export function readTtl(text) {
  const parts = /\s*(\d*\.?\d+)\s*([a-z]+)\s*/gi;
  const msOf = ([, count, unit]) => count * TIME_UNITS.find(([names]) => names.test(unit))?.[1];
  const ms = Math.round([...text.matchAll(parts)].reduce((sum, part) => sum + msOf(part), 0));
  const mayMeanMonths = /^[\d.\s]*M\s*$/.test(text);
  if (ms > 0 && Number.isSafeInteger(ms) && !text.replace(parts, "") && !mayMeanMonths) return ms;
  throw new Error("Specify the time to live with a unit, such as 90s, 5 min, 1h30m, or 1.5 days.");
}
