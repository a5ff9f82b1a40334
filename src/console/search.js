// The list of keys with a filter. It searches until it has a page of matches or reaches the end.

import { button, el, empty, fill, report, rest } from "./dom.js";
import { showPreviews } from "./value_preview.js";
import { withShortcut } from "./shortcuts.js";
import { plural } from "./format.js";

// There is one request at a time, and this pause after each leaves room for other clients.
const PAUSE_MS = 20;

function describe(listing) {
  const searched = `${plural(listing.searched, "key")} searched · `;
  const found = el(
    "span",
    listing.following
      ? "more matches on the next page"
      : plural(listing.page.length, "match", "matches"),
  );
  if (listing.isComplete) return [searched, found];
  return [listing.isStopped ? "Stopped. " : "Searching… ", searched, found];
}

// Starts or continues the search of `listing`, until `signal` aborts. It appends a row from
// `drawItem` to `table` for each match, and calls `onProgress` after each step.
// Returns the elements that show its state: `tools` for the heading, and `nothing` for no match.
export function startSearch(listing, { table, drawItem, onProgress }, signal) {
  const progress = el("small", { role: "status" });
  const stopper = withShortcut("Escape", button("Stop", stop));
  const resumer = button("Continue", () => void run());
  const nothing = empty("");
  let previews = Promise.resolve();
  let running;

  // Rows are only added, so that a link does not vanish under the pointer.
  function draw() {
    const items = listing.page.slice(table.tBodies[0].rows.length);
    const rows = items.map(drawItem);
    table.tBodies[0].append(...rows);
    previews = previews.then(() => showPreviews(items, rows, false, signal)).catch(report);

    const isRunning = !listing.isComplete && !listing.isStopped;
    const hadFocus = [stopper, resumer].includes(document.activeElement);
    fill(progress, describe(listing));
    progress.ariaBusy = isRunning;
    stopper.hidden = !isRunning;
    resumer.hidden = isRunning || listing.isComplete;
    if (hadFocus) (isRunning ? stopper : resumer).focus();
    table.hidden = listing.page.length === 0;
    nothing.hidden = !table.hidden;
    fill(nothing.firstChild, listing.isComplete ? "No match" : "No match so far");
  }

  function stop() {
    running.abort();
    listing.isStopped = true;
    draw();
  }

  async function run() {
    running = new AbortController();
    const halt = AbortSignal.any([signal, running.signal]);
    listing.isStopped = false;
    draw();
    try {
      while (!listing.isComplete && !halt.aborted) {
        await listing.readMore(halt);
        draw();
        onProgress();
        await rest(PAUSE_MS);
      }
    } catch (error) {
      if (halt.aborted) return;
      // What was found stays, and "Continue" repeats the request that has failed.
      stop();
      report(error);
    }
  }

  if (listing.isStopped) draw();
  else run();
  return { tools: el("div.group.progress", progress, stopper, resumer), nothing };
}
