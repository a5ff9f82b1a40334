// HTTP, and the choice of a node. A request is sent again only if it has certainly written nothing.

import {
  ConflictError,
  OutcomeUnknownError,
  RefusedError,
  UnavailableError,
  VarveError,
} from "./errors.js";

/**
 * @typedef {object} Request
 * @property {"GET" | "PUT" | "POST" | "DELETE"} method
 * @property {string} path
 * @property {Record<string, string | number | boolean | undefined>} params
 * @property {Record<string, string>} [headers]
 * @property {string | Uint8Array} [body]
 * @property {number} [timeoutMs] In place of the client's.
 * @property {number} [waitMs] For how much longer than the timeout the server may be silent.
 * @property {boolean} [streams]
 * @property {AbortSignal} [signal]
 */

/**
 * @typedef {object} Reply
 * @property {number} revision
 * @property {any} document The parsed body; of a stream, an async generator of its parsed lines.
 */

export const RETRY_PAUSE_MS = 200;
const SLOW_LINK_BYTES_PER_MS = 32;

/**
 * Longer than the ten seconds after which Node's `fetch` gives up connecting. Only its failure
 * shows that nothing was sent, so that a write can go on to the next node.
 */
const TIMEOUT_MS = 15_000;

/** Failures of Node's `fetch` before anything is sent. A browser tells no such reason. */
const NOT_SENT = /^(getaddrinfo|connect|ECONNREFUSED|UND_ERR_CONNECT_TIMEOUT)$|CERT/;
const LOOPBACK = /^(localhost|127(\.\d+){3}|\[::1\])$/;

/**
 * Resolves after `ms`, or as soon as `signal` aborts.
 * @param {number} ms
 * @param {AbortSignal} [signal]
 * @returns {Promise<void>}
 */
export function sleep(ms, signal) {
  return new Promise((resolve) => {
    const finish = () => {
      clearTimeout(timer);
      signal?.removeEventListener("abort", finish);
      resolve();
    };
    const timer = setTimeout(finish, signal?.aborted ? 0 : ms);
    signal?.addEventListener("abort", finish);
  });
}

/** Aborts a request if the server is silent for too long, or if the caller's signal says so. */
class Guard {
  #controller = new AbortController();
  #abort = () => this.#controller.abort(new DOMException("Timed out", "TimeoutError"));
  #outer;
  #timeoutMs;
  signal = this.#controller.signal;

  /**
   * @param {number} timeoutMs
   * @param {AbortSignal} [outer]
   */
  constructor(timeoutMs, outer) {
    this.#timeoutMs = timeoutMs;
    this.#outer = outer;
    outer?.addEventListener("abort", this.#abort);
  }

  /**
   * @template T
   * @param {Promise<T>} step
   */
  async limit(step, extraMs = 0) {
    const timer = setTimeout(this.#abort, this.#timeoutMs + extraMs);
    return step.finally(() => clearTimeout(timer));
  }

  /**
   * Reads a whole body, for as long as bytes keep coming.
   * @param {ReadableStream | null} body
   */
  async readText(body) {
    const reader = body?.pipeThrough(new TextDecoderStream()).getReader();
    let text = "";
    while (reader) {
      const { done, value } = await this.limit(reader.read());
      if (done) break;
      text += value;
    }
    return text;
  }

  release() {
    this.#outer?.removeEventListener("abort", this.#abort);
  }
}

export class Transport {
  #urls;
  #headers;
  #needsTls;
  #fetch;
  /** @type {Map<string, number>} */
  #failedAt = new Map();
  /** Until then, a failure may well be a wrong URL. */
  hasResponded = false;

  /**
   * @param {readonly string[]} urls
   * @param {import("./client.js").ConnectOptions} options
   */
  constructor(urls, options) {
    const { token, timeoutMs = TIMEOUT_MS, insecure = false, fetch = globalThis.fetch } = options;
    this.timeoutMs = timeoutMs;
    this.#headers = token === undefined ? undefined : { Authorization: `Bearer ${token}` };
    this.#needsTls = token !== undefined && !insecure;
    this.#fetch = fetch.bind(globalThis);
    this.#urls = urls.map((url) => this.#checkUrl(url));
  }

  /**
   * @param {Request} request
   * @returns {Promise<Reply>}
   */
  async send(request) {
    const timeoutMs = request.timeoutMs ?? this.timeoutMs;
    const deadline = performance.now() + timeoutMs;
    while (true) {
      try {
        return await this.#tryNodes(request, timeoutMs);
      } catch (error) {
        // Without any response, nothing suggests that waiting would help.
        if (!(error instanceof UnavailableError) || error.status === undefined) throw error;
        if (performance.now() + RETRY_PAUSE_MS >= deadline) throw error;
        await sleep(RETRY_PAUSE_MS, request.signal);
      }
    }
  }

  /** @param {string} text */
  #checkUrl(text) {
    const url = new URL(text, text.startsWith("/") ? globalThis.location?.href : undefined);
    if (url.username || url.password || url.search) {
      throw new TypeError("A server's URL must not contain a password or a query");
    }
    if (url.protocol !== "http:" && url.protocol !== "https:") {
      throw new TypeError(`"${text}" does not begin with http:// or https://`);
    }
    if (this.#needsTls && url.protocol === "http:" && !LOOPBACK.test(url.hostname)) {
      throw new TypeError(`The token would go to ${text} unencrypted; use https, or insecure`);
    }
    return url.href.replace(/\/+$/, "");
  }

  /**
   * Tries each node once, beginning with the one that has not failed for longest.
   * @param {Request} request
   * @param {number} timeoutMs
   */
  async #tryNodes(request, timeoutMs) {
    const failedAt = (/** @type {string} */ url) => this.#failedAt.get(url) ?? 0;
    const errors = [];
    for (const url of [...this.#urls].sort((a, b) => failedAt(a) - failedAt(b))) {
      try {
        return await this.#exchange(url, request, timeoutMs);
      } catch (error) {
        if (!(error instanceof VarveError)) throw error;

        // A node that has joined late lacks changes that the others may still have.
        const mayGoOn = error instanceof UnavailableError || error.code === "history_gone";
        if (mayGoOn || error instanceof OutcomeUnknownError) {
          this.#failedAt.set(url, performance.now());
        }
        if (!mayGoOn) throw error;
        errors.push(error);
      }
    }

    // One node's refusal says more than another's absence.
    throw errors.sort((a, b) => (b.status ?? 0) - (a.status ?? 0))[0];
  }

  /**
   * @param {string} url
   * @param {Request} request
   * @param {number} timeoutMs
   * @returns {Promise<Reply>}
   */
  async #exchange(url, request, timeoutMs) {
    request.signal?.throwIfAborted();
    const query = new URLSearchParams();
    for (const [name, value] of Object.entries(request.params)) {
      if (value !== undefined) query.set(name, String(value));
    }

    const guard = new Guard(timeoutMs + (request.waitMs ?? 0), request.signal);
    let response, text;
    try {
      const init = /** @type {RequestInit} */ ({
        method: request.method,
        headers: { ...this.#headers, ...request.headers },
        body: request.body,
        cache: "no-store",
        signal: guard.signal,
      });

      // `fetch` shows no progress while a slow link carries the body.
      const sendingMs = (request.body?.length ?? 0) / SLOW_LINK_BYTES_PER_MS;
      response = await guard.limit(this.#fetch(`${url}${request.path}?${query}`, init), sendingMs);
      this.hasResponded = true;
      if (request.streams && response.ok && response.body) {
        return { revision: 0, document: this.#readLines(url, response.body, guard) };
      }
      text = await guard.readText(response.body);
    } catch (cause) {
      guard.release();
      request.signal?.throwIfAborted();
      const { syscall, code, message } = Object(Object(cause).cause ?? cause);
      const isSent = !NOT_SENT.test(syscall) && !NOT_SENT.test(code);
      const Kind = request.method !== "GET" && isSent ? OutcomeUnknownError : UnavailableError;
      throw new Kind(`No response from ${url}: ${message}`, { cause });
    }

    guard.release();
    if (!response.ok && response.status !== 304) throw errorOf(request, response, text);
    const revision = Number(response.headers.get("X-Varve-Revision"));
    return { revision, document: text ? JSON.parse(text) : undefined };
  }

  /**
   * @param {string} url
   * @param {ReadableStream} body
   * @param {Guard} guard
   */
  async *#readLines(url, body, guard) {
    const reader = body.pipeThrough(new TextDecoderStream()).getReader();
    let begun = "";
    try {
      while (true) {
        const { done, value } = await guard.limit(reader.read()).catch((cause) => {
          this.#failedAt.set(url, performance.now());
          throw new UnavailableError(`The stream from ${url} has broken`, { cause });
        });
        if (done) return;

        const lines = value.split("\n");
        lines[0] = begun + lines[0];
        begun = lines.pop() ?? "";
        for (const line of lines) yield JSON.parse(line);
      }
    } finally {
      guard.release();
      reader.cancel().catch(() => {}); // it rejects if the stream has broken
    }
  }
}

/**
 * @param {Request} request
 * @param {Response} response
 * @param {string} text
 */
function errorOf(request, { status, headers }, text) {
  const isProblem = headers.get("Content-Type") === "application/problem+json";
  const problem = isProblem ? JSON.parse(text) : {};

  let Kind = RefusedError;
  if (problem.code === undefined && status >= 500) {
    // This is from a proxy, which may have passed the request on.
    Kind = request.method === "GET" ? UnavailableError : OutcomeUnknownError;
  } else if (problem.code === "outcome_unknown") {
    Kind = OutcomeUnknownError;
  } else if (headers.has("Retry-After")) {
    Kind = UnavailableError;
  } else if (status === 412) {
    Kind = ConflictError;
  }
  return new Kind(problem.detail ?? `HTTP status ${status}`, { status, problem });
}

/**
 * For `catch`: returns null if the key is absent, and throws any other error again.
 * @param {unknown} error
 */
export function ignoreNotFound(error) {
  if (error instanceof RefusedError && error.code === "not_found") return null;
  throw error;
}
