// Sends the commits of a transaction, and finds out whether a conflict is real.
//
// A browser resends a request whose connection has broken, and does not say so. A commit then
// conflicts with itself, and must not be retried. api/clients/README.md explains the design.

import { batchRequest } from "./batch.js";
import { startStopwatch } from "./clock.js";
import { encodeKey, encodeValue } from "./encoding.js";
import { IS_BROWSER, randomId } from "./environment.js";
import { ConflictError, OutcomeUnknownError } from "./errors.js";

/** @import { Transport } from "./transport.js" */
/** @import { Limits, Turns } from "./turns.js" */

/** @typedef {Record<string, any>} Op A line of a batch. */

const RECEIPT_TTL_MS = 600_000;

/** Each transaction has one of these, for all its attempts. */
export class Committer {
  #transport;
  #limits;
  #turns;
  /** In base64url; undefined without receipts. */
  #receiptKey;
  #commitCount = 0;

  /**
   * @param {Transport} transport
   * @param {Limits} limits
   * @param {Turns} turns Shared by the committers of one client.
   * @param {string} [receiptPrefix]
   */
  constructor(transport, limits, turns, receiptPrefix) {
    this.#transport = transport;
    this.#limits = limits;
    this.#turns = turns;
    this.#receiptKey = receiptPrefix && encodeKey(receiptPrefix + randomId());
  }

  /**
   * Applies the writes if the checks hold. Resolves to the revision, or to a conflict after which
   * the transaction may be retried.
   * @param {Op[]} checks
   * @param {Op[]} writes
   * @returns {Promise<number | ConflictError>}
   */
  async commit(checks, writes) {
    if (writes.length === 0) return this.#send(checks, []);
    if (this.#receiptKey) return this.#sendWithReceipt(checks, writes, this.#receiptKey);
    if (!IS_BROWSER) return this.#send(checks, writes);

    // The turn keeps this client's other commits from coming between the two requests.
    const keys = [...checks, ...writes].map((op) => op.key64);
    return this.#turns.take(keys, this.#limits, () => this.#sendChecksFirst(checks, writes));
  }

  /**
   * @param {Op[]} checks
   * @param {Op[]} writes
   */
  async #sendChecksFirst(checks, writes) {
    if (checks.length > 0) {
      const checked = await this.#send(checks, []);
      if (checked instanceof ConflictError) return checked;
    }

    const outcome = await this.#send(checks, writes);
    if (outcome instanceof ConflictError) throw unknownOutcomeOf(outcome);
    return outcome;
  }

  /**
   * @param {Op[]} checks
   * @param {Op[]} writes
   * @param {string} key64 The receipt's key.
   */
  async #sendWithReceipt(checks, writes, key64) {
    this.#commitCount++;
    const value = encodeValue(String(this.#commitCount));
    const ageMs = startStopwatch();

    // A conflict names the first check that has failed, so that of the receipt comes first.
    let outcome;
    try {
      outcome = await this.#send(
        [{ op: "check", key64, revision: 0 }, ...checks],
        [...writes, { op: "put", key64, value, ttl_ms: RECEIPT_TTL_MS }],
      );
    } catch (error) {
      if (!(error instanceof OutcomeUnknownError)) throw error;

      // An absent receipt proves nothing, because the commit may still be on its way.
      const revision = await this.#findReceipt(key64, value);
      if (revision === undefined) throw error;
      return revision;
    }
    if (!(outcome instanceof ConflictError)) return outcome;

    const hasReceipt = encodeKey(outcome.keyBytes) === key64;
    if (!hasReceipt) {
      const mayHaveExpired = ageMs() > RECEIPT_TTL_MS / 2;
      if (mayHaveExpired) throw unknownOutcomeOf(outcome);
      return outcome;
    }

    // The receipt may be from a delayed copy of an earlier attempt, which had another result.
    if (this.#commitCount > 1 && (await this.#findReceipt(key64, value)) === undefined) {
      throw unknownOutcomeOf(outcome);
    }
    return outcome.revision;
  }

  /**
   * Resolves to the revision of the commit that has written this receipt with this value. Resolves
   * to undefined if the receipt is absent, is that of another commit, or cannot be read.
   * @param {string} key64
   * @param {string} value
   * @returns {Promise<number | undefined>}
   */
  async #findReceipt(key64, value) {
    const receipt = await this.#transport.readKey(key64, this.#limits).catch(() => null);
    return receipt?.value === value ? receipt.revision : undefined;
  }

  /**
   * Sends one batch. Resolves to its revision, or to the failure of a check.
   * @param {Op[]} checks
   * @param {Op[]} writes
   */
  async #send(checks, writes) {
    const request = batchRequest([...checks, ...writes].map((op) => JSON.stringify(op)));

    // The signal does not end a write that is in flight, whose outcome would then be unknown.
    const isReadOnly = writes.length === 0;
    const options = { ...this.#limits, isReadOnly, isShielded: !isReadOnly };
    try {
      return (await this.#transport.send({ ...request, ...options })).revision;
    } catch (error) {
      if (error instanceof ConflictError) return error;
      throw error;
    }
  }
}

/** @param {ConflictError} cause */
function unknownOutcomeOf(cause) {
  const message = `"${cause.key}" has changed, and the browser may have sent this write twice`;
  return new OutcomeUnknownError(message, { cause });
}
