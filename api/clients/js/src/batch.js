import {
  BOUNDS,
  checkOptions,
  checkRevision,
  encodeBounds,
  encodeTtl,
  keyField,
  valueFields,
} from "./encoding.js";
import { stringifyJson, stringifyPatch } from "./json.js";

/** @import { Bounds, Data, KeyField } from "./encoding.js" */
/** @import { Reply, Request, Transport } from "./transport.js" */

/** @typedef {Record<string, any>} Op A line of a batch. */
/** @typedef {Pick<Reply, "revision" | "document">} Committed The response to a batch. */
/** @typedef {(ops: Op[]) => Promise<Committed>} SendOps */

/**
 * A counter's value. It is a bigint only beyond ±(2^53 - 1), where a number would be rounded.
 * @typedef {number | bigint} Sum
 */

/**
 * @typedef {object} BatchResult
 * @property {number} revision That of the commit.
 * @property {Sum[]} sums The sum of each `add`, in their order.
 */

/**
 * Operations of which all happen, or none. Get one from `Client.batch` or `Lock.batch`, chain the
 * calls, and end with `commit`.
 */
export class Batch {
  #send;
  /** @type {Op[]} */
  #ops = [];
  /** Also true while a commit is in flight. */
  #isCommitted = false;

  /** @param {SendOps} send */
  constructor(send) {
    this.#send = send;
  }

  /**
   * Writes a key. Without `ttlMs` it never expires.
   * @param {Data} key
   * @param {Data} value
   * @param {{ ttlMs?: number }} [options]
   */
  put(key, value, options = {}) {
    const { ttlMs } = checkOptions(options, "ttlMs");
    return this.#append("put", key, { ...valueFields(value), ...encodeTtl(ttlMs) });
  }

  /**
   * Like `put`, with the value written as JSON.
   * @param {Data} key
   * @param {unknown} value
   * @param {{ ttlMs?: number }} [options]
   */
  putJson(key, value, options) {
    return this.put(key, stringifyJson(value), options);
  }

  /**
   * Merges `patch` into a JSON value, like `Client.patch`. An absent key fails like a check.
   * @param {Data} key
   * @param {object} patch
   */
  patch(key, patch) {
    if (arguments.length > 2) throw new TypeError("patch() takes no options; use check()");
    return this.#append("patch", key, { value: stringifyPatch(patch) });
  }

  /**
   * Deletes a key, if it is there.
   * @param {Data} key
   */
  delete(key) {
    if (arguments.length > 1) throw new TypeError("delete() takes no options; use check()");
    return this.#append("delete", key, {});
  }

  /**
   * Deletes all keys in a range. No bound may be empty or missing.
   * @param {Bounds} bounds
   */
  deleteRange(bounds) {
    checkOptions(bounds, ...BOUNDS);
    return this.#appendOp({ op: "delete_range", ...encodeBounds(bounds) });
  }

  /**
   * Adds to a decimal value. An absent key counts as 0, and only then does `ttlMs` apply.
   * @param {Data} key
   * @param {number | bigint} [by] 1 if it is omitted. Passing undefined is an error.
   * @param {{ ttlMs?: number }} [options]
   */
  add(key, by, options = {}) {
    const { ttlMs } = checkOptions(options, "ttlMs");
    if (arguments.length < 2) by = 1;
    if (typeof by !== "bigint" && !Number.isSafeInteger(by)) {
      throw new TypeError("The amount to add must be an integer or a bigint");
    }
    return this.#append("add", key, { by, ...encodeTtl(ttlMs) });
  }

  /**
   * Gives a key a new time to live, or with `Infinity` none. An absent key fails like a check.
   * @param {Data} key
   * @param {{ ttlMs: number }} options
   */
  touch(key, options) {
    const { ttlMs } = checkOptions(options ?? {}, "ttlMs");
    if (ttlMs === undefined || ttlMs === null) {
      throw new TypeError("touch() needs a ttlMs; pass Infinity to remove the expiry");
    }
    return this.#append("touch", key, ttlMs === Infinity ? {} : encodeTtl(ttlMs));
  }

  /**
   * Requires that the key has this revision (0: is absent) or this value before the batch.
   * @param {Data} key
   * @param {{ revision: number } | { value: Data }} expected
   */
  check(key, expected) {
    checkOptions(expected, "value" in expected ? "value" : "revision");
    return "value" in expected
      ? this.#append("check", key, valueFields(expected.value))
      : this.#append("check", key, { revision: checkRevision(expected.revision) });
  }

  /**
   * Sends the batch. Rejects with a `ConflictError` if a check fails. An empty batch has the
   * revision 0.
   * @returns {Promise<BatchResult>}
   */
  async commit() {
    this.#requireOpen();
    this.#isCommitted = true;
    if (this.#ops.length === 0) return { revision: 0, sums: [] };

    const { revision, document } = await this.#send(this.#ops).catch((error) => {
      this.#isCommitted = false; // the caller may try again
      throw error;
    });

    /** @type {{ op: string, value: string }[]} */
    const results = document.results;
    const sums = results.filter(({ op }) => op === "add").map(({ value }) => decodeSum(value));
    return { revision, sums };
  }

  /**
   * @param {string} op
   * @param {Data} key
   * @param {object} members
   */
  #append(op, key, members) {
    return this.#appendOp({ op, ...keyField(key), ...members });
  }

  /** @param {Op} op */
  #appendOp(op) {
    this.#requireOpen();
    this.#ops.push(op);
    return this;
  }

  #requireOpen() {
    if (this.#isCommitted) throw new TypeError("The batch has already been committed");
  }
}

/**
 * @param {string} digits
 * @returns {Sum}
 */
function decodeSum(digits) {
  return Number.isSafeInteger(Number(digits)) ? Number(digits) : BigInt(digits);
}

/** @param {Op} op */
function encodeOp(op) {
  if (op.op === "patch") {
    // Its value is JSON text already.
    return `${JSON.stringify({ ...op, value: undefined }).slice(0, -1)},"value":${op.value}}`;
  }
  if (typeof op.by !== "bigint") return JSON.stringify(op);

  // JSON.stringify cannot write a bigint.
  return `{"by":${op.by},${JSON.stringify({ ...op, by: undefined }).slice(1)}`;
}

/**
 * @param {Op[]} ops
 * @param {boolean} [sync]
 * @returns {Request}
 */
export function batchRequest(ops, sync) {
  return requestOfLines(ops.map(encodeOp), sync);
}

/**
 * @param {string[]} lines
 * @param {boolean} [sync]
 * @returns {Request}
 */
function requestOfLines(lines, sync) {
  const headers = { "Content-Type": "application/x-ndjson" };
  return { method: "POST", path: "/kv/batch", params: { sync }, headers, body: lines.join("\n") };
}

/**
 * Reads the keys in one batch. Resolves to the document of each, or null if it is absent.
 * @param {Transport} transport
 * @param {KeyField[]} keys
 * @param {Pick<Request, "deadline" | "signal" | "isTriedOnce" | "wantedBytesMax">} limits
 */
export async function readSnapshot(transport, keys, limits) {
  // This is faster than `JSON.stringify`.
  const lines = keys.map((field) =>
    "key" in field ? `{"op":"get","key":"${field.key}"}` : `{"op":"get","key64":"${field.key64}"}`,
  );
  const request = requestOfLines(lines);
  const { results } = (await transport.send({ ...request, isReadOnly: true, ...limits })).document;
  return keys.map((field, at) => (results[at].found ? Object.assign(results[at], field) : null));
}
