// Requests to the public API. The token lives as long as the tab; no cookie or address has it.

import { from64, to64, toBytes } from "./format.js";

export const BASE = new URL("..", import.meta.url);
const TOKEN_NAME = `varve token ${BASE.pathname}`; // behind a proxy, stores may share an origin
const SHORT_KEY_BYTES = 2048;
const SIGN_IN_MS = 10000;

// What the token allows.
export const session = { name: "", scopes: [], prefix: "" };
export const may = (scope) => session.scopes.includes(scope);

// Returns `prefix` if the token reaches all keys under it, or else the token's own prefix.
export const withinToken = (prefix) =>
  prefix.startsWith(session.prefix) ? prefix : session.prefix;

let token = "";
let pageOpenedAtMs = performance.timeOrigin; // by the server's clock, from the first response on

// Unix seconds by the server's clock: the Date of its last response, plus the time since then.
export const now = () => (pageOpenedAtMs + performance.now()) / 1000;

// Revisions stay text, because they can exceed what a number holds.
export const parse = (text) => JSON.parse(text.replace(/"revision":(\d+)/g, '"revision":"$1"'));

// A member such as "key", which comes as text or as "key64".
export const bytesOf = (item, name) =>
  name in item ? toBytes(item[name]) : from64(item[name + "64"] ?? "");

// Makes the error of a request. `isInDoubt` marks a write that the server may have applied.
function failure(message, isInDoubt) {
  const doubt = isInDoubt ? " The write may or may not have happened." : "";
  return Object.assign(new Error(message + doubt), { isInDoubt });
}

// Throws an Error with the members of the problem document. Nothing is ever sent again.
export async function request(path, query = {}, { headers, ...options } = {}) {
  const url = new URL(path, BASE);
  for (const [name, value] of Object.entries(query)) {
    if (value) url.searchParams.set(name, name.endsWith("64") ? to64(value) : value);
  }
  if (token) headers = { ...headers, Authorization: `Bearer ${token}` };
  // Without a referrer some browsers send "Origin: null", which the server refuses.
  options = { ...options, headers, cache: "no-store", referrerPolicy: "same-origin" };
  const isWrite = Boolean(options.method);
  if (isWrite) options.signal?.throwIfAborted();
  const response = await fetch(url, options).catch((error) => {
    if (error.name !== "AbortError") throw failure("The server is not responding.", isWrite);
    throw isWrite ? failure("Canceled.", true) : error;
  });
  const serverMs = Date.parse(response.headers.get("Date"));
  if (serverMs) pageOpenedAtMs = serverMs - performance.now();
  if (response.ok) return response;
  const problem = await response.json().catch(() => ({}));
  const { status } = response;
  // A failure without a code comes from a proxy, which may have passed the request on.
  const error = problem.code
    ? new Error(`${problem.title}: ${problem.detail}`)
    : failure(`HTTP ${status}.`, isWrite && status >= 500);
  error.isInDoubt ||= problem.code === "outcome_unknown";
  throw Object.assign(error, problem, { status, body: problem });
}

export const json = async (response) => parse(await (await response).text());

// A range that begins with the key. If it has no other, a sharded store asks only the key's group.
// A long key does not fit twice into a URL.
const rangeOf = (key) =>
  key.length <= SHORT_KEY_BYTES ? { start64: key, end64: key + "\0" } : { prefix64: key };

// Returns what a listing says about a key, or undefined if the key does not exist.
export async function readItem(key, signal) {
  const query = { ...rangeOf(key), limit: 1, keys_only: true };
  const [item] = (await json(request("kv/range", query, { signal }))).items;
  return item && bytesOf(item, "key") === key ? item : undefined;
}

export async function signIn(text) {
  token = toBytes(text.trim());
  const signal = AbortSignal.timeout(SIGN_IN_MS);
  const { name, scopes, prefix64 } = await json(request("token", {}, { signal }));
  Object.assign(session, { name, scopes, prefix: from64(prefix64) });
  keepToken(text);
}

// A browser that blocks cookies also refuses this storage. The token then ends with the page.
function useStorage(use) {
  try {
    return use(sessionStorage);
  } catch {
    return undefined;
  }
}

export const keptToken = () => useStorage((storage) => storage.getItem(TOKEN_NAME)) ?? "";
export const keepToken = (text) =>
  useStorage((storage) =>
    text ? storage.setItem(TOKEN_NAME, text) : storage.removeItem(TOKEN_NAME),
  );
