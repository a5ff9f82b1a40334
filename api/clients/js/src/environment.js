// What the client takes from Node, Deno or Bun. It imports none of their modules, so that a page
// can load it.

const process = Reflect.get(globalThis, "process");
export const Deno = Reflect.get(globalThis, "Deno");
export const Bun = Reflect.get(globalThis, "Bun");

export const IS_BROWSER = process?.versions?.node === undefined;
export const IS_NODE = !IS_BROWSER && !Deno && !Bun;

/** Undefined in a browser, where a page has at most a slow imitation. */
export const Buffer = IS_BROWSER ? undefined : Reflect.get(globalThis, "Buffer");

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

  const fs = loadBuiltin("node:fs");
  const read = () => checkToken(fs.readFileSync(file, "utf8").split("\n")[0].trim());

  // A pipe has only one token to give.
  return { token: read(), rereadToken: fs.statSync(file).isFile() ? read : undefined };
}

/** @param {string} token */
export function checkToken(token) {
  if (/^[!-~]+$/.test(token)) return token;
  throw new TypeError("The token is empty, or contains spaces or non-ASCII characters");
}

/** The runtime trusts the CA in this variable, but only if it is set when the program starts. */
export const CA_VARIABLE = Deno ? "DENO_CERT" : "NODE_EXTRA_CA_CERTS";

export function requireUsableCa() {
  if (readOptional("VARVE_CACERT") !== undefined && !env[CA_VARIABLE]) {
    throw new TypeError(
      `This client does not use VARVE_CACERT. Start the program with ${CA_VARIABLE} set to that ` +
        "file, which keeps the public CAs too, or pass a fetch that trusts only your CA",
    );
  }
}

/** An older connection is not used again, because a NAT may have forgotten it. */
export const IDLE_MS = 4000;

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
 * Returns how long the system has been up, including sleep. Returns undefined in a browser, and in
 * Deno without the permission.
 * @returns {number | undefined}
 */
export function systemUptimeMs() {
  if (IS_BROWSER || !isPermitted({ name: "sys", kind: "osUptime" })) return undefined;
  return loadBuiltin("node:os").uptime() * 1000;
}

/**
 * Returns one of the runtime's modules. Must not be called in a browser.
 * @param {string} name
 * @returns {any}
 */
export function loadBuiltin(name) {
  return process.getBuiltinModule(name);
}

/** Returns host and process, for the value of a lock. */
export function describeProcess() {
  if (IS_BROWSER) return `${globalThis.location?.hostname}:browser`;
  if (!isPermitted({ name: "sys", kind: "hostname" })) return `deno:${process.pid}`;
  return `${loadBuiltin("node:os").hostname()}:${process.pid}`;
}

/** Returns 32 random hexadecimal digits. */
export function randomId() {
  // A page that is served over plain HTTP doesn't have `crypto.randomUUID`.
  return crypto.getRandomValues(new Uint8Array(16)).toHex();
}
