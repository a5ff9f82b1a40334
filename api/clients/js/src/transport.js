// HTTP, and the choice of a node. A request is sent again only if it has certainly written nothing.

import { onAbort } from "./abort.js";
import { readLines, readText, tooLargeError } from "./body.js";
import { ServerClock } from "./clock.js";
import { decodeKey, encodeQuery, keyToText } from "./encoding.js";
import {
  bypassCache,
  CA_VARIABLE,
  defaultFetch,
  IDLE_MS,
  IS_BROWSER,
  sendOnce,
} from "./environment.js";
import {
  ConflictError,
  OutcomeUnknownError,
  RefusedError,
  UnavailableError,
  VarveError,
} from "./errors.js";
import { Queue } from "./queue.js";

/**
 * @typedef {object} Request
 * @property {"GET" | "PUT" | "POST" | "DELETE"} method
 * @property {string} path
 * @property {Record<string, string | Uint8Array | number | boolean | undefined>} params
 * @property {Record<string, string>} [headers]
 * @property {string | Uint8Array} [body]
 * @property {number} [timeoutMs] In place of the client's.
 * @property {number} [waitMs] For how much longer than the timeout the server may be silent.
 * @property {boolean} [isStream]
 * @property {boolean} [isReadOnly] Although it is no GET.
 * @property {boolean} [isUnlimited] It does not count against `maxConnections`.
 * @property {AbortSignal} [signal]
 * @property {boolean} [isShielded] Once it is sent, the signal no longer ends it.
 * @property {number} [deadline] By `performance.now`. No further round of the nodes begins after
 *   it, but the first always does.
 */

/**
 * @typedef {object} Reply
 * @property {number} revision
 * @property {any} document The parsed body; of a stream, an async generator of its parsed lines.
 * @property {ServerClock} clock
 */

const MAX_CONNECTIONS = 32;
const SLOW_LINK_BYTES_PER_MS = 32;
/** What a node gets to respond to a read, if the request's deadline leaves less. */
const LATE_SHARE_MS = 1000;
const TIMEOUT_MS = 15_000;
/** @type {Request} */
const PROBE = { method: "GET", path: "/health/live", params: {} };

/** How `fetch` tells that it has failed before anything was sent. A browser tells no reason. */
const NOT_SENT = [
  /^(getaddrinfo|connect|ECONNREFUSED|UND_ERR_CONNECT_TIMEOUT)$|before secure TLS/, // Node, Bun
  /^ConnectionRefused$/, // older versions of Bun
  /client error \(Connect\)/, // Deno
];
const UNTRUSTED_CODE = /CERT|^UNABLE_TO_VERIFY/; // Node, Bun
const UNTRUSTED_MESSAGE = /invalid peer certificate/; // Deno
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
      stopListening();
      resolve();
    };
    const timer = setTimeout(finish, signal?.aborted ? 0 : ms);
    const stopListening = onAbort(signal, finish);
  });
}

/**
 * Returns a function whose results double up to 1,000. They are random, so that clients which have
 * failed together do not return together.
 */
export function backoff() {
  let limitMs = 5;
  return () => {
    limitMs = Math.min(2 * limitMs, 1000);
    return (limitMs * (1 + Math.random())) / 2;
  };
}

export class Semaphore {
  #free;
  /** @type {Queue<() => void>} */
  #waiters = new Queue();

  /** @param {number} count */
  constructor(count) {
    this.#free = count;
  }

  /** @param {AbortSignal} [signal] */
  async acquire(signal) {
    signal?.throwIfAborted();
    if (this.#free > 0) {
      this.#free--;
      return;
    }

    await new Promise((resolve, reject) => {
      const finish = () => {
        leaveQueue();
        stopListening();
        if (signal?.aborted) reject(signal.reason);
        else resolve(undefined);
      };
      const leaveQueue = this.#waiters.push(finish);
      const stopListening = onAbort(signal, finish);
    });
  }

  release() {
    const next = this.#waiters.first;
    if (next) next();
    else this.#free++;
  }
}

/** Aborts a request if the server is silent for too long, or if the caller's signal says so. */
class Guard {
  #controller = new AbortController();
  #abort = () => this.#controller.abort(new DOMException("Timed out", "TimeoutError"));
  #stopListening;
  #timeoutMs;
  signal = this.#controller.signal;

  /**
   * @param {number} timeoutMs
   * @param {AbortSignal} [outer]
   */
  constructor(timeoutMs, outer) {
    this.#timeoutMs = timeoutMs;
    this.#stopListening = onAbort(outer, this.#abort);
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
   * Resolves to the next bytes of a body, or to undefined at its end.
   * @param {ReadableStreamDefaultReader<Uint8Array>} [reader]
   */
  async read(reader) {
    return reader && (await this.limit(reader.read())).value;
  }

  release() {
    this.#stopListening();
  }
}

export class Transport {
  #urls;
  #token;
  #rereadToken;
  #needsTls;
  #fetch;
  /** @type {Map<string, number>} */
  #failedAt = new Map();
  /** @type {Map<string, number>} */
  #respondedAt = new Map();
  #servedAt = 0;
  #slots;
  /** From the latest response. */
  #clock = new ServerClock(null);

  /**
   * @param {readonly string[]} urls
   * @param {import("./client.js").ConnectOptions} options
   * @param {() => string} [rereadToken] Returns what the token's file has now.
   */
  constructor(urls, options, rereadToken) {
    const { token, timeoutMs = TIMEOUT_MS, insecure = false, fetch = defaultFetch } = options;
    const { maxConnections = MAX_CONNECTIONS } = options;
    if (!(Number.isFinite(timeoutMs) && timeoutMs > 0 && maxConnections >= 1)) {
      throw new RangeError("timeoutMs and maxConnections must be positive numbers");
    }

    this.timeoutMs = timeoutMs;
    this.#slots = new Semaphore(maxConnections);
    this.#token = token;
    this.#rereadToken = rereadToken;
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
    const beganAt = performance.now();
    if (request.isUnlimited) return this.#retry(request, timeoutMs, beganAt + timeoutMs);

    // Waiting behind requests that are being served does not use up the timeout.
    await this.#slots.acquire(request.signal);
    try {
      const deadline = Math.max(beganAt, this.#servedAt) + timeoutMs;
      if (performance.now() >= deadline) {
        throw new UnavailableError("Timed out waiting for a free connection");
      }
      return await this.#retry(request, timeoutMs, deadline);
    } finally {
      this.#slots.release();
    }
  }

  /**
   * Resolves to the document of an item, or to null if there is no such key.
   * @param {string} key64
   * @param {Pick<Request, "deadline" | "signal">} limits
   */
  async readKey(key64, limits) {
    const reply = await this.send({
      method: "GET",
      path: "/kv",
      params: { key64 },
      ...limits,
    }).catch(ignoreNotFound);
    return reply && reply.document;
  }

  /**
   * Resolves to the server's time in Unix milliseconds. Asks for it unless a response has arrived
   * since `since`, which is by `performance.now`.
   * @param {number} since
   * @param {Pick<Request, "deadline" | "signal">} limits
   */
  async readTime(since, limits) {
    if (this.#clock.readAt <= since) await this.send({ ...PROBE, ...limits }).catch(ignoreRefusal);
    return this.#clock.now();
  }

  /** Until a request has been served, a failure may well be a wrong URL. */
  get hasServed() {
    return this.#servedAt > 0;
  }

  /**
   * @param {Request} request
   * @param {number} timeoutMs
   * @param {number} deadline
   */
  async #retry(request, timeoutMs, deadline) {
    // A dead connection or node shows only by its silence. So the first round of a read leaves time
    // for a second one.
    const nextPauseMs = backoff();
    let shareMs = timeoutMs / (this.#urls.length + 1);
    const { deadline: ownDeadline = Infinity } = request;
    while (true) {
      shareMs = Math.min(shareMs, Math.max(ownDeadline - performance.now(), LATE_SHARE_MS));
      try {
        return await this.#tryTokens(request, timeoutMs, shareMs);
      } catch (error) {
        const pauseMs = nextPauseMs();
        if (!(error instanceof UnavailableError)) throw error;
        if (performance.now() + pauseMs >= Math.min(deadline, ownDeadline)) {
          if (!IS_BROWSER || !isWrite(request)) throw error;

          // The server may have rejected only the browser's second copy of the request.
          const message = `The browser may have sent this write twice: ${error.message}`;
          throw new OutcomeUnknownError(message, { cause: error });
        }
        await sleep(pauseMs, request.signal);
      }
      shareMs = Math.max(deadline - performance.now(), timeoutMs / 10) / this.#urls.length;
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
      throw new TypeError(`${text} would get the token unencrypted; use https, or insecure: true`);
    }
    return url.href.replace(/\/+$/, "");
  }

  /**
   * Tries the nodes. After a 401, tries them once more if the token file has a new token.
   * @param {Request} request
   * @param {number} timeoutMs
   * @param {number} shareMs
   */
  async #tryTokens(request, timeoutMs, shareMs) {
    // Another request may renew the token meanwhile, so the file is compared with this one.
    const token = this.#token;
    try {
      return await this.#tryNodes(request, timeoutMs, shareMs);
    } catch (error) {
      if (!(error instanceof RefusedError && error.status === 401 && this.#rereadToken))
        throw error;
      this.#token = readNewToken(this.#rereadToken, token, error);
    }
    return this.#tryNodes(request, timeoutMs, shareMs);
  }

  /**
   * Tries each node once, for `shareMs`, beginning with the one that has not failed for longest. A
   * write gets the whole timeout once it is sent, since it has no second try.
   * @param {Request} request
   * @param {number} timeoutMs
   * @param {number} shareMs
   */
  async #tryNodes(request, timeoutMs, shareMs) {
    const failedAt = (/** @type {string} */ url) => this.#failedAt.get(url) ?? 0;
    const errors = [];
    for (const url of [...this.#urls].sort((a, b) => failedAt(a) - failedAt(b))) {
      try {
        if (!isWrite(request)) return await this.#exchange(url, request, shareMs);
        await this.#probeIfQuiet(url, shareMs, request.signal);
        return await this.#exchange(url, request, timeoutMs);
      } catch (error) {
        if (!(error instanceof VarveError)) throw error;

        // A node that has joined late lacks changes that the others may still have.
        const mayGoOn =
          error instanceof UnavailableError ||
          error.code === "history_gone" ||
          error.code === "untrusted_certificate" ||
          error.code === "response_too_large";
        if (mayGoOn || error instanceof OutcomeUnknownError) {
          this.#failedAt.set(url, performance.now());
        }
        if (!mayGoOn) throw error;
        errors.push(error);
      }
    }

    // One node's refusal says more than another's absence.
    const rank = (/** @type {VarveError} */ error) => error.status ?? (error.code ? 1 : 0);
    throw errors.sort((a, b) => rank(b) - rank(a))[0];
  }

  /**
   * Rejects with an `UnavailableError` if a node has not responded lately, and does not now.
   *
   * When `fetch` times out, it does not tell whether it had a connection. So a write to a machine
   * that is off would have an unknown outcome, and could not go on to the next node.
   * @param {string} url
   * @param {number} timeoutMs
   * @param {AbortSignal} [signal]
   */
  async #probeIfQuiet(url, timeoutMs, signal) {
    // With one node there is none to go on to. In a page, each probe would need a preflight too.
    if (this.#urls.length === 1 || IS_BROWSER) return;
    if (performance.now() < (this.#respondedAt.get(url) ?? -Infinity) + IDLE_MS) return;

    await this.#exchange(url, { ...PROBE, signal }, timeoutMs).catch(ignoreRefusal);
  }

  /**
   * @param {string} url
   * @param {Request} request
   * @param {number} timeoutMs
   * @returns {Promise<Reply>}
   */
  async #exchange(url, request, timeoutMs) {
    request.signal?.throwIfAborted();
    const query = encodeQuery(request.params);
    const signal = request.isShielded ? undefined : request.signal;
    const guard = new Guard(timeoutMs + (request.waitMs ?? 0), signal);
    const headers = { ...request.headers };
    if (this.#token !== undefined) headers.Authorization = `Bearer ${this.#token}`;
    let response, text, document, clock;
    try {
      const init = /** @type {RequestInit} */ ({
        method: request.method,
        ...bypassCache(request.method, headers),
        body: request.body,
        redirect: "manual",
        signal: guard.signal,
        ...(isWrite(request) && sendOnce(request.body)),
      });

      // `fetch` shows no progress while a slow link carries the body.
      const sendingMs = (request.body?.length ?? 0) / SLOW_LINK_BYTES_PER_MS;
      response = await guard.limit(this.#fetch(`${url}${request.path}?${query}`, init), sendingMs);
      this.#respondedAt.set(url, performance.now());
      this.#clock = clock = new ServerClock(response.headers.get("Date"));
      if (request.isStream && response.ok && response.body) {
        this.#noteIfServed(response);
        return { revision: 0, document: this.#readLines(url, response.body, guard), clock };
      }

      const reader = response.body?.getReader();
      text = await readText(response, () => guard.read(reader));
      if (text === undefined) stopReading(reader);
      document = text ? JSON.parse(text) : undefined;
    } catch (cause) {
      guard.release();
      signal?.throwIfAborted();
      throw errorOfFetch(request, url, cause);
    }

    guard.release();

    // An error's status is enough without its body, but a success is of no use.
    if (response.ok && text === undefined) {
      const tooLarge = tooLargeError(url);
      throw isWrite(request) ? new OutcomeUnknownError(tooLarge.message) : tooLarge;
    }

    this.#noteIfServed(response);
    if (!response.ok && response.status !== 304) throw errorOf(request, response, document);
    const revision = Number(response.headers.get("X-Varve-Revision"));
    return { revision, document, clock };
  }

  /** @param {Response} response */
  #noteIfServed({ status, headers }) {
    if (status < 500 && !headers.has("Retry-After")) this.#servedAt = performance.now();
  }

  /**
   * @param {string} url
   * @param {ReadableStream} body
   * @param {Guard} guard
   */
  async *#readLines(url, body, guard) {
    const reader = body.getReader();
    const read = () =>
      guard.read(reader).catch((cause) => {
        throw new UnavailableError(`The stream from ${url} was cut off`, { cause });
      });
    try {
      yield* readLines(url, read);
    } catch (error) {
      this.#failedAt.set(url, performance.now());
      throw error;
    } finally {
      guard.release();
      stopReading(reader);
    }
  }
}

/**
 * Closes the connection, unless the whole body has arrived.
 * @param {ReadableStreamDefaultReader} [reader]
 */
function stopReading(reader) {
  reader?.cancel().catch(() => {}); // it rejects if the stream has broken
}

/**
 * Returns the file's token if it is not the refused one. Otherwise throws a `RefusedError`, with
 * the server's reason.
 * @param {() => string} rereadToken
 * @param {string | undefined} refusedToken
 * @param {RefusedError} refusal
 */
function readNewToken(rereadToken, refusedToken, { message, status, problem }) {
  message += "; the token file has no new token";
  try {
    const token = rereadToken();
    if (token !== refusedToken) return token;
  } catch (error) {
    message += `: ${Object(error).message}`;
  }
  throw new RefusedError(message, { status, problem });
}

/** @param {Request} request */
function isWrite({ method, isReadOnly }) {
  return method !== "GET" && !isReadOnly;
}

/**
 * @param {Request} request
 * @param {string} url
 * @param {unknown} cause What `fetch` has thrown.
 */
function errorOfFetch(request, url, cause) {
  const { syscall, code, message } = Object(Object(cause).cause ?? cause);
  if (UNTRUSTED_CODE.test(code) || UNTRUSTED_MESSAGE.test(message)) {
    return new RefusedError(
      `The certificate of ${url} is not trusted; see ${CA_VARIABLE}, and the server's ` +
        `server_names: ${message}`,
      { cause, problem: { code: "untrusted_certificate" } },
    );
  }

  const isSent = !NOT_SENT.some((sign) => [syscall, code, message].some((one) => sign.test(one)));
  const Kind = isWrite(request) && isSent ? OutcomeUnknownError : UnavailableError;
  // A TLS port closes the connection when it receives plain HTTP.
  const hint = isSent && url.startsWith("http:") ? "; if the server uses TLS, write https://" : "";
  return new Kind(`No response from ${url}: ${message || code}${hint}`, { cause });
}

/**
 * @param {Request} request
 * @param {Response} response
 * @param {Record<string, any>} [problem]
 */
function errorOf(request, { status, headers }, problem = {}) {
  let Kind = RefusedError;
  if (problem.code === undefined && status >= 500) {
    // This is from a proxy, which may have passed the request on.
    Kind = isWrite(request) ? OutcomeUnknownError : UnavailableError;
  } else if (problem.code === "outcome_unknown") {
    Kind = OutcomeUnknownError;
  } else if (headers.has("Retry-After")) {
    Kind = UnavailableError;
  } else if (status === 412) {
    return conflictOf(request, problem);
  }
  return new Kind(problem.detail ?? `HTTP status ${status}`, { status, problem });
}

/**
 * Returns the error for a 412. The server does not repeat the key, so it is looked up in the
 * request: in the line of a batch's first failed operation, or else in the query.
 * @param {Request} request
 * @param {Record<string, any>} problem
 */
function conflictOf({ params, body }, problem) {
  const line = problem.failed_ops && String(body).split("\n")[problem.failed_ops[0].index];
  const keyBytes = decodeKey(line ? JSON.parse(line) : params);

  const key = keyToText(keyBytes);
  const message = `The condition on the key "${key}" does not hold; nothing was written`;
  return Object.assign(new ConflictError(message, { status: 412, problem }), { keyBytes });
}

/**
 * For `catch` after a probe. A refusal is a response too, such as that of a proxy which passes only
 * /kv.
 * @param {unknown} error
 */
function ignoreRefusal(error) {
  if (!(error instanceof RefusedError && error.status)) throw error;
}

/**
 * For `catch`: returns null if the key is absent, and throws any other error again.
 * @param {unknown} error
 */
export function ignoreNotFound(error) {
  if (error instanceof RefusedError && error.code === "not_found") return null;
  throw error;
}
