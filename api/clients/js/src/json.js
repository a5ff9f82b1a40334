// JSON that either keeps a value or throws. `JSON.stringify` and `JSON.parse` do neither.

/** They are spelled out because V8 searches ten times slower with `{16}`. */
const SIXTEEN_DIGITS = "[\\d.]".repeat(16);
/** A double keeps any number of up to 15 digits, unless its exponent is extreme. */
const LONG_NUMBER = new RegExp(`${SIXTEEN_DIGITS}|\\d[eE][+-]?\\d\\d\\d`);
/** Finds each such number as a whole, without its sign. It may also match inside a string. */
const LONG_TOKEN = new RegExp(
  String.raw`(?<![^\s:,[-])(?=${SIXTEEN_DIGITS}|[\d.]+[eE][+-]?\d\d\d)` + // a long one begins
    String.raw`\d[\d.]*(?:[eE][+-]?\d+)?(?![^\s,\]}])`,
  "g",
);

/** The prototypes whose instances have passed `isRecord`. @type {WeakSet<object>} */
const recordPrototypes = new WeakSet();

/**
 * Like `JSON.stringify`, but throws a `TypeError` if the text would lose or change a part of the
 * value. A property that is undefined is omitted, since it reads back as undefined.
 * @param {unknown} value
 */
export function stringifyJson(value) {
  const text = JSON.stringify(value); // first, because it rejects cycles
  requireJson(value, "");
  return text;
}

/**
 * Like `stringifyJson`, but rejects all except an object, because any other merge patch would
 * replace the whole value.
 * @param {object} patch
 */
export function stringifyPatch(patch) {
  const text = stringifyJson(patch);
  if (text.startsWith("{")) return text;
  throw new TypeError("A patch must be an object; to replace the whole value, use putJson()");
}

/**
 * @param {any} original
 * @param {string | number} name Of the property or element.
 */
function requireJson(original, name) {
  const type = typeof original;
  if (type === "string" || type === "boolean" || original === null) return;
  if (Number.isFinite(original)) return;

  // Formatting a date a second time would take as long as all of `JSON.stringify`.
  const isPlainDate = original instanceof Date && original.toJSON === Date.prototype.toJSON;
  if (isPlainDate && Number.isFinite(original.getTime())) return;

  // A Buffer's `toJSON` returns an object that doesn't read back as bytes.
  const isConverted = typeof original?.toJSON === "function" && !ArrayBuffer.isView(original);
  const value = isConverted ? original.toJSON(String(name)) : original;
  if (Array.isArray(value)) {
    for (let at = 0; at < value.length; at++) requireJson(value[at], at);
  } else if (typeof value === "object" && value !== null && isRecord(value)) {
    for (const key of Object.keys(value)) {
      if (value[key] !== undefined) requireJson(value[key], key);
    }
  } else if (typeof value !== "string" && typeof value !== "boolean" && !Number.isFinite(value)) {
    // That includes null from `toJSON`, which is what an invalid Date gives.
    const isObject = Object(original) === original;
    const what = isObject ? `this ${original.constructor?.name || "object"}` : String(original);
    const place = name === "" ? "" : ` at "${name}"`;
    throw new TypeError(`Cannot store ${what}${place} as JSON; await or convert it first`);
  }
}

/**
 * Returns whether an object keeps its data in its own properties, as far as that can be seen. An
 * instance of a class that has getters, or no properties at all, keeps it elsewhere.
 * @param {any} value
 */
function isRecord(value) {
  const prototype = Object.getPrototypeOf(value);
  if (prototype === Object.prototype || prototype === null) return true;
  if (recordPrototypes.has(prototype) && Object.keys(value).length > 0) return true;
  if (Object.prototype.toString.call(value) !== "[object Object]") return false;
  if (Symbol.iterator in value || typeof value.then === "function") return false;

  // The last prototype is an `Object.prototype`, which may be that of another frame.
  let parent = prototype;
  for (; Object.getPrototypeOf(parent) !== null; parent = Object.getPrototypeOf(parent)) {
    const inherited = Object.values(Object.getOwnPropertyDescriptors(parent));
    if (inherited.some((property) => typeof property.value !== "function")) return false;
    if (Object.keys(value).length === 0) return false;
  }
  recordPrototypes.add(prototype);
  return true;
}

/**
 * Like `JSON.parse`, but throws a `RangeError` if a number would change when it is written back.
 * @param {string} text
 * @returns {any}
 */
export function parseJson(text) {
  const value = JSON.parse(text);
  if (!LONG_NUMBER.test(text) || JSON.stringify(value) === text) return value;
  if (findRounded(text) === undefined) return value;

  // The number may be part of a string. Removing those takes time, so it comes last.
  const token = findRounded(text.replace(/\\./g, "").replace(/"[^"]*"/g, '""'));
  if (token === undefined) return value;
  throw new RangeError(
    `The number ${token} would become ${Number(token)}; store it as a string, or parse text()`,
  );
}

/**
 * Returns the first number that would change, without its sign.
 * @param {string} text
 */
function findRounded(text) {
  return text.match(LONG_TOKEN)?.find((token) => {
    const written = String(Number(token));
    return written !== token && normalize(written) !== normalize(token) && !isPrintedDouble(token);
  });
}

/**
 * Returns whether a fraction is a double with 17 digits. That is how many programs in C write 0.1:
 * as 0.10000000000000001. An integer doesn't count, because it may be an ID.
 * @param {string} token
 */
function isPrintedDouble(token) {
  const number = Number(token);
  return /[.e]/i.test(token) && normalize(number.toPrecision(17)) === normalize(token);
}

/**
 * Returns the same string for all spellings of a number, such as 1500, 1.5e3, and 1500.0.
 * @param {string} number Without a sign.
 */
function normalize(number) {
  const [mantissa = "", exponent = 0] = number.split(/e/i);
  const [whole = "", fraction = ""] = mantissa.split(".");
  const digits = (whole + fraction).replace(/^0+/, "");
  if (digits === "") return "0";

  let end = digits.length;
  while (digits[end - 1] === "0") end--;
  return `0.${digits.slice(0, end)}e${Number(exponent) + digits.length - fraction.length}`;
}
