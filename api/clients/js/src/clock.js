// Elapsed time, and the server's time. This machine's wall clock may be wrong, or be set at any
// moment, so it decides neither. api/clients/README.md explains the design.

import { systemUptimeMs } from "./environment.js";

/** The Date header counts whole seconds, and so does the uptime of some systems. */
export const RESOLUTION_MS = 1000;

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
