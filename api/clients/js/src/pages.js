// Iterates over the entries of a range's pages.

/**
 * Returns a generator of `convert(entry)` for each entry of each page. Within a page, its `next`
 * doesn't resume the generator's function, which would cost a fifth of a range's CPU time.
 * @template Entry, T
 * @param {AsyncIterable<Entry[]>} pages
 * @param {(entry: Entry) => T} convert
 * @returns {AsyncGenerator<T, void, undefined>}
 */
export function flatten(pages, convert) {
  /** @type {Entry[]} */
  let page = [];
  let at = 0;
  const takeEntry = () => convert(/** @type {Entry} */ (page[at++]));

  async function* generate() {
    try {
      for await (page of pages) {
        for (at = 0; at < page.length;) yield takeEntry();
      }
    } finally {
      page = []; // `return` and `throw` end the shortcut too
    }
  }

  const generator = /** @type {AsyncGenerator<T, void, undefined>} */ (generate());
  const resume = generator.next.bind(generator);
  let waitingCalls = 0; // the shortcut must not overtake them
  generator.next = () => {
    if (waitingCalls > 0 || at >= page.length) {
      waitingCalls++;
      return resume().finally(() => waitingCalls--);
    }
    try {
      return Promise.resolve({ value: takeEntry(), done: false });
    } catch (error) {
      page = [];
      return generator.throw(error);
    }
  };
  return generator;
}
