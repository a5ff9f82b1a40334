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

  const chunks = [];
  let size = 0;
  for (let chunk = await read(); chunk; chunk = await read()) {
    size += chunk.length;
    if (size > bytesMax) return undefined;
    chunks.push(chunk);
  }
  return decode(chunks);
}

/**
 * Yields the parsed lines of a stream. Throws a `RefusedError` at a line that is too large.
 * @param {string} url
 * @param {ReadChunk} read
 */
export async function* readLines(url, read) {
  /** The line that has not ended yet. @type {Uint8Array[]} */
  let begun = [];
  let size = 0;
  for (let chunk = await read(); chunk; chunk = await read()) {
    const end = chunk.lastIndexOf(NEWLINE);
    if (end >= 0) {
      const lines = decode([...begun, chunk.subarray(0, end)]).split("\n");
      [begun, size] = [[], 0];
      for (const line of lines) yield JSON.parse(line);
    }

    const rest = chunk.subarray(end + 1);
    size += rest.length;
    if (size > DOCUMENT_BYTES_MAX) throw tooLargeError(url);
    begun.push(rest);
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

/**
 * Returns the text of chunks. They are kept as bytes until then, since text may take twice as much.
 * @param {Uint8Array[]} chunks
 */
function decode(chunks) {
  const decoder = new TextDecoder();
  const last = chunks.length - 1;
  return chunks.map((chunk, at) => decoder.decode(chunk, { stream: at < last })).join("");
}
