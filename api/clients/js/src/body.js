// Reads the body of a response, within limits. Behind a wrong URL or a broken proxy, it may be of
// any size.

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

/**
 * Resolves to the next bytes of a body, or to undefined at its end.
 * @typedef {() => Promise<Uint8Array | undefined>} ReadChunk
 */

/**
 * Collects chunks in little more memory than their size. It copies them, since a small chunk may
 * keep a large buffer alive, and decodes them only at the end, since text may take twice as much.
 */
class Bytes {
  size = 0;
  /** @type {Uint8Array[]} */
  #fullBlocks = [];
  #block = new Uint8Array();
  #used = 0;

  /** @param {Uint8Array} chunk */
  append(chunk) {
    const fitting = chunk.subarray(0, this.#block.length - this.#used);
    this.#block.set(fitting, this.#used);
    this.#used += fitting.length;

    const rest = chunk.subarray(fitting.length);
    if (rest.length > 0) {
      this.#fullBlocks.push(this.#block);
      this.#block = new Uint8Array(Math.max(rest.length, Math.min(this.size, MIB)));
      this.#block.set(rest);
      this.#used = rest.length;
    }
    this.size += chunk.length;
  }

  toText() {
    const decoder = new TextDecoder();
    const parts = this.#fullBlocks.map((block) => decoder.decode(block, { stream: true }));
    return parts.join("") + decoder.decode(this.#block.subarray(0, this.#used));
  }
}

/**
 * Resolves to the text of a body, or to undefined if it is too large. The caller must then close
 * the connection.
 * @param {{ status: number, headers: Pick<Headers, "get"> }} response
 * @param {ReadChunk} read
 */
export async function readText({ status, headers }, read) {
  // A proxy's own errors are not JSON, so only their status counts.
  const isProblem = headers.get("Content-Type") === "application/problem+json";
  const bytesMax = status < 300 ? DOCUMENT_BYTES_MAX : isProblem ? PROBLEM_BYTES_MAX : 0;
  if (Number(headers.get("Content-Length")) > bytesMax) return undefined;

  const body = new Bytes();
  for (let chunk = await read(); chunk; chunk = await read()) {
    if (body.size + chunk.length > bytesMax) return undefined;
    body.append(chunk);
  }
  return body.toText();
}

/**
 * Yields the parsed lines of a stream. Throws a `RefusedError` at a line that is too large.
 * @param {string} url
 * @param {ReadChunk} read
 */
export async function* readLines(url, read) {
  let begun = new Bytes();
  for (let chunk = await read(); chunk; chunk = await read()) {
    const end = chunk.lastIndexOf(NEWLINE);
    if (end >= 0) {
      begun.append(chunk.subarray(0, end));
      const lines = begun.toText().split("\n");
      begun = new Bytes();
      for (const line of lines) yield JSON.parse(line);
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
