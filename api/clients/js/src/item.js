import {
  decodeKey,
  decodeValue,
  encodeValue,
  keyToJson,
  keyToText,
  toTextIfExact,
} from "./encoding.js";
import { parseJson } from "./json.js";

/** A key with its value. */
export class Item {
  /**
   * @param {Record<string, any>} document The item as the server sends it. If its value is bytes
   *   instead of base64, the item takes them over.
   */
  constructor(document) {
    const { value } = document;
    const expiresAtMs = document.expires_at_ms ?? document.expires_at * 1000;

    /** The exact key, for keys that are not UTF-8. @readonly */
    this.keyBytes = decodeKey(document);
    /** @readonly @type {string} */
    this.key = document.key ?? keyToText(this.keyBytes);
    /** @readonly */
    this.value =
      typeof value === "string"
        ? decodeValue(value)
        : /** @type {ReturnType<typeof decodeValue>} */ (value);
    /** That of the commit that wrote the key. @readonly @type {number} */
    this.revision = document.revision;
    /** By the server's clock. @readonly */
    this.modifiedAt = new Date(document.modified_at_ms);
    /** By the server's clock, which may differ from this machine's. @readonly */
    this.expiresAt = expiresAtMs ? new Date(expiresAtMs) : null;
  }

  /** Returns the value, decoded as UTF-8. Throws a `TypeError` if it is not UTF-8. */
  text() {
    const text = toTextIfExact(this.value);
    if (text !== undefined) return text;
    throw new TypeError(`The value of "${this.key}" is not UTF-8; use its bytes in value`);
  }

  /**
   * Returns the value, parsed as JSON. Throws a `RangeError` if that would round a number, such as
   * a 64-bit ID.
   */
  json() {
    return parseJson(this.text());
  }

  /**
   * Gives `JSON.stringify` the item without loss. As in the server's responses, a value that is not
   * UTF-8 is in base64, which `encoding` tells, and such a key is `key64`.
   */
  toJSON() {
    const { revision, modifiedAt, expiresAt } = this;
    const text = toTextIfExact(this.value);
    const value =
      text === undefined
        ? { value: encodeValue(this.value), encoding: "base64" }
        : { value: text, encoding: "utf8" };
    return { ...keyToJson(this.keyBytes), ...value, revision, modifiedAt, expiresAt };
  }
}

/** In a listing, stands for all keys that begin with `key`, which ends in the delimiter. */
export class Folder {
  /** @param {Uint8Array} keyBytes */
  constructor(keyBytes) {
    /** The exact key, for keys that are not UTF-8. @readonly */
    this.keyBytes = keyBytes;
    /** @readonly */
    this.key = keyToText(keyBytes);
  }

  /** Gives `JSON.stringify` the key, as `Item.toJSON` does. */
  toJSON() {
    return keyToJson(this.keyBytes);
  }
}
