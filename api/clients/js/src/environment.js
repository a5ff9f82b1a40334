// What the client takes from Node. It imports no module of Node's, so that a page can load it.

const process = Reflect.get(globalThis, "process");

export const IS_BROWSER = process?.versions?.node === undefined;

/** @type {Record<string, string | undefined>} */
export const env = process?.env ?? {};

/** @returns {string | undefined} */
export function findToken() {
  if (env.VARVE_CLIENT_TOKEN_FILE === undefined) return env.VARVE_CLIENT_TOKEN;

  const fs = process.getBuiltinModule?.("node:fs");
  if (!fs) {
    throw new TypeError("VARVE_CLIENT_TOKEN_FILE needs Node 20.16 or 22.3; pass the option token");
  }
  return fs.readFileSync(env.VARVE_CLIENT_TOKEN_FILE, "utf8").split("\n")[0].trim();
}

/** Node's `fetch` takes a CA only from a variable that is set when Node starts. */
export function requireUsableCa() {
  if (env.VARVE_CACERT !== undefined && !env.NODE_EXTRA_CA_CERTS) {
    throw new TypeError(
      "Node's fetch cannot use VARVE_CACERT. Start Node with NODE_EXTRA_CA_CERTS set to that " +
        "file, which keeps the public CAs too, or pass a fetch that trusts only your CA",
    );
  }
}

/** Returns host and process, for the value of a lock. */
export async function describeProcess() {
  if (IS_BROWSER) return `${globalThis.location?.hostname}:browser`;

  const name = "node:os"; // in a variable, so that bundlers leave it alone
  const os = process.getBuiltinModule?.(name) ??
    await import(/* webpackIgnore: true */ /* @vite-ignore */ name);
  return `${os.hostname()}:${process.pid}`;
}
