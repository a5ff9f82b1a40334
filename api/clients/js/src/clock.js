// Elapsed time, and the server's time. This machine's wall clock may be wrong, or be set at any
// moment, so it decides neither. api/clients/DESIGN.md explains the design.

import { encodeKey } from "./encoding.js";
import { systemUptimeMs } from "./environment.js";

/** @import { Data } from "./encoding.js" */
/** @import { Request, Transport } from "./transport.js" */

/** The Date header counts whole seconds, and so does the uptime of some systems. */
const RESOLUTION_MS = 1000;
/** Clocks also drift apart, which no commit may show. */
const CHECK_INTERVAL_MS = 60_000;

/**
 * Returns a function that gives the milliseconds since this call, including time that the machine
 * has slept.
 *
 * `performance.now` may stand still during sleep. The wall clock doesn't, but it also jumps when it
 * is set. Only the system's uptime tells the two apart, so without it, a jump counts as sleep.
 */
export function startStopwatch() {
  const start = { awake: performance.now(), wall: Date.now(), uptime: systemUptimeMs() };
  return () => {
    const awakeMs = performance.now() - start.awake;
    const wallMs = Date.now() - start.wall;
    if (start.uptime === undefined || wallMs < awakeMs + RESOLUTION_MS) {
      return Math.max(awakeMs, wallMs);
    }

    const uptimeMs = Number(systemUptimeMs()) - start.uptime;
    const wasSet = wallMs > uptimeMs + RESOLUTION_MS;
    return Math.max(awakeMs, wasSet ? uptimeMs : wallMs);
  };
}

/** The server's wall clock, as one response shows it. From then on it runs by elapsed time. */
export class ServerClock {
  /** By `performance.now`. */
  readAt = performance.now();
  #date;
  /** The server's time at `readAt`. Most responses never need it. @type {number | undefined} */
  #readMs;

  /** @param {string | null} date The response's Date header. */
  constructor(date) {
    this.#date = date;
  }

  /** Returns the server's time in Unix milliseconds, to within a second. */
  now() {
    const elapsedMs = performance.now() - this.readAt;
    this.#readMs ??= this.#refineDate(Date.now() - elapsedMs);
    return this.#readMs + elapsedMs;
  }

  /**
   * Returns the local time if that lies in the second that the header names, because it then
   * supplies the missing fraction. It is also all there is if a proxy has removed the header.
   * @param {number} localMs
   */
  #refineDate(localMs) {
    const dateMs = Date.parse(this.#date ?? "");
    return localMs < dateMs || localMs >= dateMs + RESOLUTION_MS ? dateMs : localMs;
  }
}

/** The server's clock for one connection to the feed. It notices when that clock has been set. */
export class FeedClock {
  /** The expiries of this connection refer to it. */
  clock = new ServerClock(null);
  #transport;
  /** @type {Request} */
  #poll;
  #hasExpiries = false;
  /** The server's time of the latest commit. A heartbeat has none. @type {number | undefined} */
  #commitMs;
  /** The last check. `lagMs` is how old the latest commit seemed to be then. */
  #check = { lagMs: 0, at: performance.now(), ageMs: startStopwatch() };

  /**
   * @param {Transport} transport
   * @param {Data} prefix
   * @param {AbortSignal} signal
   */
  constructor(transport, prefix, signal) {
    const params = { prefix64: encodeKey(prefix), wait: 0 };
    this.#transport = transport;
    this.#poll = { method: "GET", path: "/changes", params, isUnlimited: true, signal };
  }

  /** @param {Record<string, any>} line Of the feed. */
  observe(line) {
    this.#hasExpiries ||= "expires_at" in line;
    this.#commitMs = line.time_ms;
  }

  /** Resolves to whether `clock` has become too wrong for the expiries up to the latest commit. */
  async isOff() {
    if (!this.#hasExpiries) return false;

    const check = this.#check;
    const earliestMs = this.clock.now();
    const lagMs = this.#commitMs === undefined ? check.lagMs : earliestMs - this.#commitMs;
    const hasJumped = Math.abs(lagMs - check.lagMs) > RESOLUTION_MS;
    const ageMs = check.ageMs();
    const hasSlept = ageMs > performance.now() - check.at + RESOLUTION_MS;
    if (!hasJumped && !hasSlept && ageMs < CHECK_INTERVAL_MS) return false;

    // A commit that arrives late looks like a clock that was set back, so ask the server.
    const { clock } = await this.#transport.send(this.#poll);
    this.#check = { lagMs, at: performance.now(), ageMs: startStopwatch() };

    const slackMs = 2 * RESOLUTION_MS; // each of the two readings may be off
    return clock.now() < earliestMs - slackMs || clock.now() > this.clock.now() + slackMs;
  }
}
