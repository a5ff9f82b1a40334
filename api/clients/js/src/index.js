/**
 * A client for varve, the ordered key-value store. It has no dependencies.
 *
 * @example
 * import { connect } from "varve";
 *
 * const db = connect("http://127.0.0.1:7070");
 * await db.put("user/1", "Ada");
 * console.log((await db.get("user/1"))?.text());
 *
 * @module
 */

export { Batch } from "./batch.js";
export { Client, connect } from "./client.js";
export * from "./errors.js";
export { Folder, Item } from "./item.js";
export { Lock } from "./lock.js";
export { Mirror } from "./mirror.js";
export { Transaction } from "./transaction.js";

/** @typedef {import("./batch.js").BatchResult} BatchResult */
/** @typedef {import("./batch.js").Sum} Sum */
/** @typedef {import("./client.js").ConnectOptions} ConnectOptions */
/** @typedef {import("./client.js").ListOptions} ListOptions */
/** @typedef {import("./client.js").PutOptions} PutOptions */
/** @typedef {import("./client.js").RangeOptions} RangeOptions */
/** @typedef {import("./client.js").TransactionOptions} TransactionOptions */
/** @typedef {import("./client.js").UpdateOptions} UpdateOptions */
/** @typedef {import("./encoding.js").Bounds} Bounds */
/** @typedef {import("./encoding.js").Data} Data */
/** @typedef {import("./lock.js").LockOptions} LockOptions */
/** @typedef {import("./mirror.js").MirrorOptions} MirrorOptions */
/** @typedef {import("./watch.js").Change} Change */
/** @typedef {import("./watch.js").Commit} Commit */
/** @typedef {import("./watch.js").WatchOptions} WatchOptions */
