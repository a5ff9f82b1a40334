// Each class says what has happened to a write.

import { keyToText } from "./encoding.js";

/** The base of all errors of this package. */
export class VarveError extends Error {
  name = "VarveError";

  /**
   * @param {string} message
   * @param {ErrorOptions & { status?: number, problem?: Record<string, any> }} [options]
   */
  constructor(message, options = {}) {
    super(message, options);
    /** The HTTP status, if there was a response. */
    this.status = options.status;
    /** The server's whole error document (RFC 9457); it may be empty. */
    this.problem = options.problem ?? {};
    /** The server's code, such as "value_too_large". @type {string | undefined} */
    this.code = this.problem.code;
  }
}

/** The request was refused, or the server is not trusted. Nothing was written. */
export class RefusedError extends VarveError {
  name = "RefusedError";
}

/**
 * No node could serve the request for now, or `update` or `transaction` ran out of time. Nothing
 * was written.
 */
export class UnavailableError extends VarveError {
  name = "UnavailableError";
}

/** A write was sent, and may or may not have happened. It may even still happen. */
export class OutcomeUnknownError extends VarveError {
  name = "OutcomeUnknownError";
}

/** A condition does not hold. Nothing was written. */
export class ConflictError extends VarveError {
  name = "ConflictError";

  /** The exact key whose condition has failed. In a batch, it is the first such key. */
  keyBytes = /** @type {Uint8Array} */ (new Uint8Array());

  /** That key as text. */
  get key() {
    return keyToText(this.keyBytes);
  }

  /**
   * The present revision of the key whose condition has failed; 0 if it is absent.
   * @returns {number}
   */
  get revision() {
    return (this.problem.failed_ops?.[0] ?? this.problem).current_revision ?? 0;
  }
}

/** The lock was not held to the end, so somebody else may have it. */
export class LockLostError extends VarveError {
  name = "LockLostError";
}

/** Somebody else still had the lock when the time to wait was over. */
export class LockTimeoutError extends VarveError {
  name = "LockTimeoutError";
}
