// How keys and values look on the wire.

import { Buffer } from "./environment.js";

/**
 * A key or a value. A string stands for its UTF-8, so it must not contain a lone surrogate.
 * @typedef {string | Uint8Array} Data
 */

/**
 * All keys with `prefix`, or those from `start` up to, but without, `end`.
 * @typedef {{ prefix?: Data, start?: Data, end?: Data }} Bounds
 */

export const BOUNDS = ["prefix", "start", "end"];

const encoder = new TextEncoder();
const exactDecoder = new TextDecoder("utf-8", { ignoreBOM: true, fatal: true });

/** The most arguments that one call of `String.fromCharCode` gets. */
const CHUNK_BYTES = 8192;

/** Up to this length, a loop copies ASCII faster than a call of `TextEncoder`. */
const SHORT_TEXT = 64;

/**
 * @param {Data} data
 * @returns {Uint8Array}
 */
export function toBytes(data) {
  checkData(data);
  return typeof data === "string" ? encodeText(data) : data;
}

/** @param {Data} data */
function checkData(data) {
  if (data instanceof Uint8Array) return data;
  if (typeof data !== "string") {
    throw new TypeError("A key or value must be a string or a Uint8Array");
  }

  // UTF-8 would have the same replacement character for each lone surrogate.
  if (!data.isWellFormed()) {
    throw new TypeError(
      "A key or value must not contain a lone surrogate; for a key that is not UTF-8, use keyBytes",
    );
  }
  return data;
}

/** @param {string} text */
function encodeText(text) {
  if (text.length > SHORT_TEXT) return encoder.encode(text);

  const bytes = new Uint8Array(text.length);
  for (let at = 0; at < text.length; at++) {
    const code = text.charCodeAt(at);
    if (code > 0x7f) return Buffer ? ownBytes(Buffer.from(text)) : encoder.encode(text);
    bytes[at] = code;
  }
  return bytes;
}

/**
 * Returns an array that may contain old memory, so the caller must fill it before anyone reads it.
 * @param {number} size
 */
export function allocateBytes(size) {
  const isWorthSkippingZeros = size > 65_536;
  if (Buffer && isWorthSkippingZeros) return ownBytes(Buffer.allocUnsafeSlow(size));
  return new Uint8Array(size);
}

/**
 * Returns a `Buffer` as a plain array. One that is part of the shared pool is copied, because its
 * `buffer` would expose the other parts and keep them alive.
 * @param {Uint8Array} bytes
 */
function ownBytes(bytes) {
  const buffer = /** @type {ArrayBuffer} */ (bytes.buffer);
  return buffer.byteLength === bytes.length ? new Uint8Array(buffer) : new Uint8Array(bytes);
}

/**
 * Returns a key as a string. If the key is not UTF-8, each byte above 127 becomes a lone surrogate.
 * Different keys then still have different strings, and `toBytes` rejects them.
 * @param {Uint8Array} key
 */
export function keyToText(key) {
  const escapeByte = (/** @type {string} */ byte) =>
    String.fromCharCode(0xdc00 + byte.charCodeAt(0));
  return toTextIfExact(key) ?? toBinary(key).replace(/[\x80-\xff]/g, escapeByte);
}

/**
 * Returns `toBinary` of the key for which `keyToText` returned this text.
 * @param {string} text
 */
export function keyTextToBinary(text) {
  if (text.isWellFormed()) return toBinary(text);
  return text.replace(/[\udc80-\udcff]/g, (one) => String.fromCharCode(one.charCodeAt(0) - 0xdc00));
}

/**
 * Throws a `TypeError` if the key is not UTF-8, because no call would accept its text.
 * @param {Uint8Array} key
 */
export function toExactText(key) {
  const text = toTextIfExact(key);
  if (text !== undefined) return text;
  throw new TypeError(`The key "${keyToText(key)}" is not UTF-8; use range and keyBytes`);
}

/**
 * Returns undefined if the bytes are not UTF-8.
 * @param {Uint8Array} bytes
 */
export function toTextIfExact(bytes) {
  try {
    return exactDecoder.decode(bytes);
  } catch {
    return undefined;
  }
}

/**
 * Returns a character for each byte. Such strings compare as varve compares keys.
 * @param {Data} data
 */
export function toBinary(data) {
  const bytes = toBytes(data);
  let binary = "";
  for (let at = 0; at < bytes.length; at += CHUNK_BYTES) {
    binary += String.fromCharCode(...bytes.subarray(at, at + CHUNK_BYTES));
  }
  return binary;
}

/**
 * @param {Data} data
 * @returns {string}
 */
export function encodeValue(data) {
  // `Buffer` is faster for short strings. It would copy an array, which `toBase64` doesn't.
  if (Buffer && typeof data === "string") return Buffer.from(checkData(data)).toString("base64");
  return toBytes(data).toBase64();
}

/**
 * The result's type is inferred, because a plain `Uint8Array` may be in shared memory, and so
 * TypeScript would not accept it as the body of a `Response`.
 * @param {string} text
 * @param {"base64" | "base64url"} alphabet
 */
export function decodeValue(text, alphabet = "base64") {
  // In Node, `Buffer` is about twice as fast for both tiny and large values.
  if (Buffer) return ownBytes(Buffer.from(text, alphabet));
  return Uint8Array.fromBase64(text, { alphabet });
}

/**
 * Keys are sent in base64url, which carries any bytes.
 * @param {Data} key
 * @returns {string}
 */
export function encodeKey(key) {
  if (Buffer && typeof key === "string") return Buffer.from(checkData(key)).toString("base64url");
  return toBytes(key).toBase64({ alphabet: "base64url", omitPadding: true });
}

/** @typedef {{ key: string } | { key64: string }} KeyField */

/**
 * Returns whether the server reads the data faster as text than in base64, which is true of ASCII
 * that needs no escapes.
 * @param {Data} data
 * @returns {data is string}
 */
function isPlainText(data) {
  return typeof data === "string" && !/[^ !#-[\]-~]/.test(data);
}

/**
 * Returns the field that names a key in a batch. Its content needs no escapes.
 * @param {Data} key
 * @returns {KeyField}
 */
export function keyField(key) {
  return isPlainText(key) ? { key } : { key64: encodeKey(key) };
}

/** @param {KeyField} field */
export function key64Of(field) {
  return "key" in field ? encodeKey(field.key) : field.key64;
}

/**
 * Returns the fields that carry a value in a batch.
 * @param {Data} value
 */
export function valueFields(value) {
  // For a shorter value, the field "encoding" costs the server more than base64.
  if (isPlainText(value) && value.length >= 32) return { value, encoding: "utf8" };
  return { value: encodeValue(value) };
}

/**
 * Returns the parameters for the keys that satisfy all of these bounds.
 * @param {Bounds & { after?: Data }} bounds
 */
export function encodeBounds(bounds) {
  const { prefix, start, end, after } = bounds;
  if ("prefix" in bounds && prefix === undefined) {
    throw new TypeError('The prefix is undefined; use "" for all keys');
  }

  const [prefix64, start64, end64, after64] = [prefix, start, end, after].map((key) =>
    key === undefined ? undefined : encodeKey(key),
  );
  return { prefix64, start64, end64, after64 };
}

/**
 * Returns no bytes if the document has no such member.
 * @param {Record<string, any>} document
 */
export function decodeKey(document, name = "key") {
  if (name in document) return encodeText(document[name]);
  return decodeValue(document[`${name}64`] ?? "", "base64url");
}

/**
 * Returns the key of an item or a folder in a page.
 * @param {Record<string, any>} document
 */
export function decodeListedKey(document) {
  return decodeKey(document, "key" in document || "key64" in document ? "key" : "prefix");
}

/**
 * Returns the query of a URL, without the parameters that are undefined.
 * @param {Record<string, Data | number | boolean | undefined>} params
 */
export function encodeQuery(params) {
  // URLSearchParams takes only text, but a delimiter may be any bytes.
  const escapeByte = (/** @type {number} */ byte) => `%${byte.toString(16).padStart(2, "0")}`;
  const pairs = [];
  for (const [name, value] of Object.entries(params)) {
    if (value === undefined) continue;
    const isBytes = value instanceof Uint8Array;
    const text = isBytes ? Array.from(value, escapeByte).join("") : encodeURIComponent(value);
    pairs.push(`${name}=${text}`);
  }
  return pairs.join("&");
}

/**
 * Returns a key as the member "key" if it is UTF-8, and otherwise as "key64", as the server does.
 * @param {Uint8Array} key
 */
export function keyToJson(key) {
  const text = toTextIfExact(key);
  return text === undefined ? { key64: encodeKey(key) } : { key: text };
}

/** @param {unknown} value */
function isOptions(value) {
  return Object.prototype.toString.call(value) === "[object Object]";
}

/**
 * Lets a call take `(prefix, options)` or `({ prefix, ...options })`. Returns the first form.
 * @template {object} T
 * @param {Data | T & { prefix?: Data }} first
 * @param {T} options
 * @returns {[Data, T]}
 */
export function separatePrefix(first, options) {
  if (!isOptions(first)) return [/** @type {Data} */ (first), options];

  // A prefix that is undefined replaces the default, and is then refused like any wrong key.
  const { prefix, ...others } = { prefix: "", .../** @type {T} */ (first) };
  return [prefix, { ...others, ...options }];
}

/**
 * Returns `options` if that is an object with no other members than `names`. Otherwise a key with
 * `ttl` for `ttlMs` would never expire, and `count(["a/"])` would count all keys.
 * @template {object} T
 * @param {T} options
 * @param {...string} names
 */
export function checkOptions(options, ...names) {
  if (!isOptions(options)) {
    throw new TypeError(`Expected an object with the options ${names.join(", ")}`);
  }
  const unknown = Object.keys(options).find((name) => !names.includes(name));
  if (unknown === undefined) return options;
  throw new TypeError(`There is no option "${unknown}"; the options are ${names.join(", ")}`);
}

/**
 * Refuses `item?.revision`, which would drop the condition just when the key is absent.
 * @param {unknown} revision
 */
export function checkRevision(revision) {
  if (Number.isSafeInteger(revision) && Number(revision) >= 0) return Number(revision);
  throw new TypeError(`${revision} is not a revision; use 0 for a key that must not exist`);
}

/** @param {number | undefined} ttlMs */
export function encodeTtl(ttlMs) {
  if (ttlMs === undefined) return {};

  // JSON has null for NaN, and the key would never expire.
  if (!Number.isFinite(ttlMs)) throw new RangeError("ttlMs must be a finite number");
  return { ttl_ms: Math.ceil(ttlMs) };
}
