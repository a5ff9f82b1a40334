// One request through `node:http` or `node:https`, which take a fraction of the CPU time of Node's
// `fetch`. They never repeat a request, and they show whether a connection was made.

import { Buffer, IDLE_MS, loadBuiltin, nextTask } from "./environment.js";

/** @import { ReadBody } from "./body.js" */
/** @import { Head, Outgoing, Server } from "./transport.js" */

/** With Node's default of a second, TCP would give up on a connection after a brief outage. */
const TCP_KEEPALIVE_MS = 60_000;
/** For this long after a response, a write doesn't wait for the event loop. See `prepare`. */
const FRESH_MS = 5;
/** Node reads at most this much at a time. */
const CHUNK_BYTES_MAX = 65_536;
/** The chunks of a smaller body aren't worth freeing early. See `freeChunks`. */
const LARGE_BODY_BYTES = 4 * CHUNK_BYTES_MAX;

/**
 * By protocol. All clients share these connections. An idle one doesn't keep Node running.
 * @type {Map<string, unknown>}
 */
const agents = new Map();

/**
 * What all requests to a server have in common.
 * @typedef {ReturnType<typeof makeEndpoint>} Endpoint
 */

/** @type {WeakMap<Server, Endpoint>} */
const endpoints = new WeakMap();

/** @param {string} url */
function makeEndpoint(url) {
  const { protocol, host, hostname, port, origin } = new URL(url);
  const http = loadBuiltin(protocol === "https:" ? "node:https" : "node:http");
  if (!agents.has(protocol)) {
    const options = { keepAlive: true, keepAliveMsecs: TCP_KEEPALIVE_MS, timeout: IDLE_MS };
    agents.set(protocol, new http.Agent(options));
  }

  return {
    http,
    agent: agents.get(protocol),
    host: hostname.replace(/^\[|\]$/g, ""), // an IPv6 address has brackets
    port,
    basePath: url.slice(origin.length),
    // A proxy must not respond from its cache.
    fields: { Host: host, "User-Agent": "node", "Cache-Control": "no-cache" },
  };
}

/**
 * Resolves to the server's endpoint once the agent is up to date. If the event loop was blocked,
 * the agent hasn't noticed which connections were closed or have been idle for too long, and a
 * write on one of those would have an unknown outcome.
 * @param {Server} server
 */
async function prepare(server) {
  const endpoint = endpoints.get(server) ?? makeEndpoint(server.url);
  endpoints.set(server, endpoint);

  // Only between two tasks is the loop certain to run its timers and to poll. `setImmediate` would
  // never return in a test that fakes the timers.
  await nextTask();
  await nextTask();
  return endpoint;
}

/**
 * Frees the memory of each chunk that `response` has delivered while it stays flowing, and of the
 * socket's chunk that it came from. Otherwise these add up to twice the size of the body, and V8
 * runs a full collection after every few megabytes. Call it after adding the reader's listener.
 * @param {any} response
 */
function freeChunks(response) {
  const { socket } = response;
  const isConsumed = () =>
    !response.isPaused() && response.readableLength === 0 && response.listenerCount("data") === 2;

  // Each emitter has its reader and our listener. Any other, such as a tracer, may keep a chunk.
  const onBody = (/** @type {Uint8Array} */ chunk) => {
    if (isConsumed()) free(chunk);
  };
  const onSocket = (/** @type {Uint8Array} */ chunk) => {
    if (response.complete) return; // the parser has removed its listener, so the count is off
    if (isConsumed() && socket.listenerCount("data") === 2) free(chunk);
  };
  const stop = () => {
    response.off("data", onBody).off("pause", stop).off("end", stop);
    socket.off("data", onSocket);
  };
  response.on("data", onBody).on("pause", stop).prependListener("end", stop);
  socket.on("data", onSocket);
}

/**
 * Frees a chunk, unless it shares its buffer or is too large to have come from a socket.
 * @param {Uint8Array} chunk
 */
function free(chunk) {
  const buffer = /** @type {ArrayBuffer} */ (chunk.buffer);
  if (chunk.length === buffer.byteLength && chunk.length <= CHUNK_BYTES_MAX) buffer.transfer(0);
}

/** A `Call` of transport.js. */
export class NodeCall {
  /** The `ClientRequest`. @type {any} */
  #request;
  /** The `IncomingMessage`. @type {any} */
  #response;
  #isConnected = false;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #connectTimer;
  /** @type {Error | undefined} */
  #failure;
  /** Rejects the latest `send` or `read`. @type {((error: Error) => void) | undefined} */
  #reject;

  /**
   * @param {Server} server
   * @param {Outgoing} outgoing
   * @returns {Promise<Head>}
   */
  send(server, outgoing) {
    const endpoint = endpoints.get(server);
    const isFresh = performance.now() < server.respondedAt + FRESH_MS;
    if (endpoint && (isFresh || !outgoing.isWrite)) return this.#start(endpoint, outgoing);

    return prepare(server).then((prepared) => {
      if (this.#failure) throw this.#failure;
      return this.#start(prepared, outgoing);
    });
  }

  /** @type {ReadBody} */
  read(take) {
    return new Promise((resolve, reject) => {
      const response = this.#response;
      if (this.#failure) throw this.#failure;
      if (response.readableEnded) return resolve(true);

      const onEnd = () => resolve(true);
      const onData = (/** @type {Uint8Array} */ chunk) => {
        if (take(chunk)) return;
        response.pause().off("data", onData).off("end", onEnd);
        resolve(false);
      };
      this.#reject = reject;
      response.on("data", onData).on("end", onEnd).resume();
      if (!response.complete && response.headers["content-length"] >= LARGE_BODY_BYTES) {
        freeChunks(response);
      }
    });
  }

  /** @param {Error} reason */
  abort(reason) {
    this.#failure ??= reason;
    this.#reject?.(reason);
    this.close();
  }

  close() {
    clearTimeout(this.#connectTimer);
    this.#request?.destroy(); // it does nothing once the connection is back in the pool
  }

  mayBeSent() {
    return this.#isConnected;
  }

  /**
   * @param {Endpoint} endpoint
   * @param {Outgoing} outgoing
   * @returns {Promise<Head>}
   */
  #start({ http, agent, host, port, basePath, fields }, outgoing) {
    // Node would take an array of headers faster, but tracing libraries that wrap `request` lose it.
    const { method, target, body, connectMs } = outgoing;
    /** @type {Record<string, string>} */
    const headers = Object.assign({}, fields, outgoing.headers);
    if (body !== undefined) headers["Content-Length"] = String(Buffer.byteLength(body));

    return new Promise((resolve, reject) => {
      // A server may reject a request and close the connection before the upload ends.
      const onError = (/** @type {Error} */ error) => this.#response?.complete || this.abort(error);

      this.#reject = reject;
      this.#request = http.request({ agent, host, port, method, path: basePath + target, headers });
      this.#request
        .on("socket", (/** @type {any} */ socket) => this.#watchSocket(socket, connectMs))
        .on("response", (/** @type {any} */ response) => {
          this.#response = response.on("error", onError);
          const get = (/** @type {string} */ name) => response.headers[name] ?? null;
          resolve({ status: response.statusCode, headers: { get } });
        })
        .on("error", onError)
        .end(body);
    });
  }

  /**
   * Notes when the request can begin to leave, and limits the time until then.
   * @param {any} socket
   * @param {number} connectMs
   */
  #watchSocket(socket, connectMs) {
    if (!socket.connecting) {
      // The agent may hand out a connection whose end it has just seen. Nothing is written to that.
      this.#isConnected = socket.writable;
      return;
    }

    this.#connectTimer = setTimeout(() => this.abort(new Error("Timed out connecting")), connectMs);
    socket.once(socket.encrypted ? "secureConnect" : "connect", () => {
      clearTimeout(this.#connectTimer);
      this.#isConnected = true;
    });
  }
}
