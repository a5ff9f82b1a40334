// One request through `fetch`, with the workarounds for what that does or hides in each runtime.

import { toBytes } from "./encoding.js";
import { Bun, Deno, IDLE_MS, IS_BROWSER } from "./environment.js";

/** @import { ReadBody } from "./body.js" */
/** @import { Outgoing, Server } from "./transport.js" */

/** How `fetch` tells that it has failed before anything was sent. A browser tells no reason. */
const NOT_SENT = [
  /^(getaddrinfo|connect|ECONNREFUSED|UND_ERR_CONNECT_TIMEOUT)$|before secure TLS/, // Node, Bun
  /^ConnectionRefused$/, // older versions of Bun
  /client error \(Connect\)/, // Deno
];

// Node and Bun take this limit from the server's header Keep-Alive, but Deno does not.
const denoClient = Deno?.createHttpClient?.({ poolIdleTimeout: IDLE_MS });

/** @type {typeof fetch} */
export const defaultFetch = (url, init) =>
  fetch(url, { ...init, ...(denoClient && { client: denoClient }) });

/** A `Call` of transport.js. */
export class FetchCall {
  #fetch;
  #controller = new AbortController();
  /** @type {ReadableStreamDefaultReader<Uint8Array> | undefined} */
  #reader;

  /** @param {typeof globalThis.fetch} fetch */
  constructor(fetch) {
    this.#fetch = fetch;
  }

  /**
   * @param {Server} server
   * @param {Outgoing} outgoing
   */
  async send({ url }, { method, target, headers, body, isWrite }) {
    const init = /** @type {RequestInit} */ ({
      method,
      ...bypassCache(method, headers),
      body,
      redirect: "manual",
      signal: this.#controller.signal,
      ...(isWrite && sendOnce(body)),
    });
    const response = await this.#fetch(url + target, init);
    this.#reader = response.body?.getReader();
    return response;
  }

  /** @type {ReadBody} */
  async read(take) {
    while (true) {
      const chunk = (await this.#reader?.read())?.value;
      if (!chunk) return true;
      if (!take(chunk)) return false;
    }
  }

  /** @param {Error} reason */
  abort(reason) {
    this.#controller.abort(reason);
  }

  close() {
    this.#reader?.cancel().catch(() => {}); // it rejects if the stream has broken
  }

  /** @param {Record<string, any>} failure */
  mayBeSent({ syscall, code, message }) {
    return !NOT_SENT.some((sign) => [syscall, code, message].some((one) => sign.test(one)));
  }
}

/**
 * Returns the options with which `fetch` sends these headers, and takes no response from a cache.
 * @param {string} method
 * @param {Record<string, string>} headers
 */
function bypassCache(method, headers) {
  const needsPreflight = IS_BROWSER && (method !== "GET" || Object.keys(headers).length > 0);
  if (!needsPreflight) return { headers, cache: "no-store" };

  // With the option `cache`, Chromium would also repeat the CORS preflight before each request.
  // The header does not have that effect, but would itself need a preflight in a plain GET.
  return { headers: { ...headers, "Cache-Control": "no-cache, no-store" } };
}

/**
 * Returns the options with which `fetch` sends a write at most once. In Deno and Bun, it would
 * otherwise repeat a request whose connection breaks, and not say so. A browser cannot be kept from
 * that.
 * @param {string | Uint8Array} [body]
 */
function sendOnce(body = "") {
  // Older versions of Bun repeat even a stream, but nothing on a new connection.
  if (Bun && Bun.semver.order(Bun.version, "1.5.0") < 0) return { keepalive: false };
  if (!Bun && !Deno) return {};

  // A stream can be read only once. If it had its bytes before `pull`, Bun would copy them.
  const bytes = toBytes(body);
  /** @param {ReadableStreamDefaultController} controller */
  function pull(controller) {
    if (bytes.length > 0) controller.enqueue(bytes);
    controller.close();
  }
  return { body: new ReadableStream({ pull }, { highWaterMark: 0 }), duplex: "half" };
}
