// Reads the body of a response, within limits. Behind a wrong URL or a broken proxy, it may be of
// any size.

import { allocateBytes } from "./encoding.js";
import { RefusedError } from "./errors.js";

const MIB = 1 << 20;
/**
 * For a response, or a line of the feed. The largest one has a value of 64 MiB, which is the most
 * that max_value_bytes allows and takes 86 MiB in base64. A page may have 4 MiB of other items too.
 */
const DOCUMENT_BYTES_MAX = 96 * MIB;
/** The largest lists 10,000 failed operations, in under 1 MiB. */
const PROBLEM_BYTES_MAX = 4 * MIB;
const NEWLINE = 10;

const decoder = new TextDecoder();

/**
 * Passes the next chunks of a body to `take`, until that returns false. Resolves to true if the
 * body has ended instead. `take` may keep a chunk only if it returns false for it.
 * @typedef {(take: (chunk: Uint8Array) => boolean) => Promise<boolean>} ReadBody
 */

/**
 * Collects chunks in little more memory than their size. It copies them, since a small chunk may
 * keep a large buffer alive, and decodes them only at the end, since text may take twice as much.
 */
class Bytes {
  size = 0;
  /** @type {Uint8Array[]} */
  #fullBlocks = [];
  #block;
  #used = 0;

  constructor(expectedSize = 0) {
    this.#block = allocateBytes(expectedSize);
  }

  /** @param {Uint8Array} chunk */
  append(chunk) {
    const room = this.#block.length - this.#used;
    if (chunk.length <= room) {
      this.#block.set(chunk, this.#used);
      this.#used += chunk.length;
    } else {
      this.#block.set(chunk.subarray(0, room), this.#used);
      this.#fullBlocks.push(this.#block);
      this.#used = chunk.length - room;
      this.#block = new Uint8Array(Math.max(this.#used, Math.min(this.size, MIB)));
      this.#block.set(chunk.subarray(room));
    }
    this.size += chunk.length;
  }

  /** Returns an array whose buffer contains nothing else. */
  join() {
    if (this.#used === this.size && this.#used === this.#block.length) return this.#block;

    const whole = new Bytes(this.size);
    for (const block of this.#fullBlocks) whole.append(block);
    whole.append(this.#block.subarray(0, this.#used));
    return whole.#block;
  }
}

/**
 * Resolves to a whole body, or to undefined if it is too large. The caller must then close the
 * connection.
 * @param {import("./transport.js").Head} head
 * @param {ReadBody} read
 * @param {number} [wantedBytesMax] For a successful response.
 */
export async function readBytes({ status, headers }, read, wantedBytesMax = DOCUMENT_BYTES_MAX) {
  // A proxy's own errors are not JSON, so only their status counts.
  const isProblem = headers.get("content-type") === "application/problem+json";
  const bytesMax = status < 300 ? wantedBytesMax : isProblem ? PROBLEM_BYTES_MAX : 0;
  const announced = Number(headers.get("content-length"));
  if (announced > bytesMax) return undefined;

  // The size is only a hint, because `fetch` inflates a body that a proxy has compressed.
  const body = new Bytes(announced);
  const hasEnded = await read((chunk) => {
    const fits = body.size + chunk.length <= bytesMax;
    if (fits) body.append(chunk);
    return fits;
  });
  return hasEnded ? body.join() : undefined;
}

/**
 * Returns undefined for an empty body.
 * @param {Uint8Array} bytes
 */
export function parseDocument(bytes) {
  return bytes.length > 0 ? JSON.parse(decoder.decode(bytes)) : undefined;
}

/**
 * Yields the parsed lines of a stream, in an array for each chunk. Throws a `RefusedError` at a
 * line that is too large.
 * @param {string} url
 * @param {ReadBody} read
 */
export async function* readLines(url, read) {
  let begun = new Bytes();
  let chunk = /** @type {Uint8Array} */ (new Uint8Array());
  const takeOne = (/** @type {Uint8Array} */ next) => {
    chunk = next;
    return false;
  };
  while (!(await read(takeOne))) {
    const end = chunk.lastIndexOf(NEWLINE);
    if (end >= 0) {
      begun.append(chunk.subarray(0, end));
      const lines = decoder.decode(begun.join()).split("\n");
      begun = new Bytes();
      yield lines.map((line) => JSON.parse(line));
    }

    begun.append(chunk.subarray(end + 1));
    if (begun.size > DOCUMENT_BYTES_MAX) throw tooLargeError(url);
  }
}

/**
 * Returns the error for a read whose response is too large.
 * @param {string} url
 */
export function tooLargeError(url) {
  const limit = `${DOCUMENT_BYTES_MAX / MIB} MiB`;
  const message = `The response from ${url} exceeds ${limit}; check the URL and any proxy`;
  return new RefusedError(message, { problem: { code: "response_too_large" } });
}
