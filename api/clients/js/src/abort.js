// Lets any number of calls share an `AbortSignal`, with a single listener for all of them. Node
// visits all of a signal's listeners to add or remove one.

/** @type {WeakMap<AbortSignal, Listener>} */
const listeners = new WeakMap();

class Listener {
  /** @type {Set<() => void>} */
  callbacks = new Set();

  handleEvent() {
    for (const callback of this.callbacks) callback();
  }
}

/**
 * Calls `callback` when `signal` aborts, but not if it already has. Returns a function that
 * unregisters the callback.
 * @param {AbortSignal | undefined} signal
 * @param {() => void} callback
 * @returns {() => void}
 */
export function onAbort(signal, callback) {
  if (!signal || signal.aborted) return () => {};

  const listener = listeners.get(signal) ?? new Listener();
  listeners.set(signal, listener);
  listener.callbacks.add(callback);
  signal.addEventListener("abort", listener); // it does nothing if the signal has this listener

  // Node keeps a signal with a timeout alive for as long as it has a listener.
  return () => {
    listener.callbacks.delete(callback);
    if (listener.callbacks.size === 0) signal.removeEventListener("abort", listener);
  };
}
