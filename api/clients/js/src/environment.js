// What the client takes from Node, Deno or Bun. It imports none of their modules, so that a page
// can load it.

import { toBytes } from "./encoding.js";

const process = Reflect.get(globalThis, "process");
const Deno = Reflect.get(globalThis, "Deno");
const Bun = Reflect.get(globalThis, "Bun");

export const IS_BROWSER = process?.versions?.node === undefined;

/** @type {Record<string, string | undefined>} */
export const env = process?.env ?? {};

/**
 * Returns false if Deno would ask the user for this permission, or throw. Others need none.
 * @param {object} permission
 */
function isPermitted(permission) {
  return !Deno || Deno.permissions.querySync(permission).state === "granted";
}

/**
 * Reads a variable that a program can do without. So Deno needs no more than `--allow-net`.
 * @param {string} variable
 */
function readOptional(variable) {
  return isPermitted({ name: "env", variable }) ? env[variable] : undefined;
}

/**
 * Returns the token that the environment names. If that is in a file which may get a new token,
 * `rereadToken` reads it again.
 * @returns {{ token?: string, rereadToken?: () => string }}
 */
export function findToken() {
  const file = readOptional("VARVE_CLIENT_TOKEN_FILE");
  if (file === undefined) return { token: readOptional("VARVE_CLIENT_TOKEN") };

  const fs = process.getBuiltinModule?.("node:fs");
  if (!fs) {
    throw new TypeError("VARVE_CLIENT_TOKEN_FILE needs Node 20.16 or 22.3; pass the option token");
  }
  const read = () => checkToken(fs.readFileSync(file, "utf8").split("\n")[0].trim());

  // A pipe has only one token to give.
  return { token: read(), rereadToken: fs.statSync(file).isFile() ? read : undefined };
}

/** @param {string} token */
export function checkToken(token) {
  if (/^[!-~]+$/.test(token)) return token;
  throw new TypeError("The token is empty, or contains spaces or non-ASCII characters");
}

/** `fetch` takes a CA only from this variable, and only if it is set when the program starts. */
export const CA_VARIABLE = Deno ? "DENO_CERT" : "NODE_EXTRA_CA_CERTS";

export function requireUsableCa() {
  if (readOptional("VARVE_CACERT") !== undefined && !env[CA_VARIABLE]) {
    throw new TypeError(
      `fetch cannot use VARVE_CACERT. Start the program with ${CA_VARIABLE} set to that file, ` +
        "which keeps the public CAs too, or pass a fetch that trusts only your CA",
    );
  }
}

/** An older connection is not used again, because a NAT may have forgotten it. */
export const IDLE_MS = 4000;

// Node and Bun take such a limit from the server's header Keep-Alive, but Deno does not.
const denoClient = Deno?.createHttpClient?.({ poolIdleTimeout: IDLE_MS });

/** @type {typeof fetch} */
export const defaultFetch = (url, init) =>
  fetch(url, { ...init, ...(denoClient && { client: denoClient }) });

/**
 * Returns the options with which `fetch` sends these headers, and takes no response from a cache.
 * @param {string} method
 * @param {Record<string, string>} headers
 */
export function bypassCache(method, headers) {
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
export function sendOnce(body = "") {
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

/**
 * Resolves when all promises that wait for no timer and no I/O have run. It uses a message, because
 * a timer takes at least a millisecond, and far longer in a hidden tab.
 */
export async function nextTask() {
  const { port1, port2 } = new MessageChannel();
  await new Promise((resolve) => {
    port1.onmessage = resolve;
    port2.postMessage(null);
  });
  port1.close();
}

/**
 * Returns how long the system has been up, including sleep. Returns undefined in a browser, in Node
 * before 20.16, and in Deno without the permission.
 * @returns {number | undefined}
 */
export function systemUptimeMs() {
  if (!isPermitted({ name: "sys", kind: "osUptime" })) return undefined;
  const os = process?.getBuiltinModule?.("node:os");
  return os && os.uptime() * 1000;
}

/** Returns host and process, for the value of a lock. */
export async function describeProcess() {
  if (IS_BROWSER) return `${globalThis.location?.hostname}:browser`;
  if (!isPermitted({ name: "sys", kind: "hostname" })) return `deno:${process.pid}`;

  const name = "node:os"; // in a variable, so that bundlers leave it alone
  const os =
    process.getBuiltinModule?.(name) ??
    (await import(/* webpackIgnore: true */ /* @vite-ignore */ name));
  return `${os.hostname()}:${process.pid}`;
}

/** Returns 32 random hexadecimal digits. */
export function randomId() {
  const bytes = new Uint8Array(16);

  // Node 18 has no global `crypto`. An id must be unique, but need not be secret.
  const random = globalThis.crypto?.getRandomValues(bytes) ?? bytes.map(() => Math.random() * 256);
  return Array.from(random, (byte) => byte.toString(16).padStart(2, "0")).join("");
}
