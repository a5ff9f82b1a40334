// Live: the change feed. Only a click starts it, because subscribers make the store keep its log.

import { bytesOf, parse, request } from "./api.js";
import {
  action,
  address,
  el,
  empty,
  fill,
  keyInput,
  keyLink,
  readPrefix,
  report,
  rest,
  row,
  table,
} from "./dom.js";
import { withShortcut } from "./shortcuts.js";
import { plural, showKey, size } from "./format.js";

const LINES = 500;
const DRAW_MS = 250;

function drawLine(line) {
  const time = line.time.toTimeString().slice(0, 8);
  if (line.op === "lost") {
    return el(
      "tr",
      el("td", time),
      el(
        "td.lost",
        { colSpan: 4 },
        "History was lost here. Some earlier changes may be missing from this list.",
      ),
    );
  }
  const bound = (name) => showKey(bytesOf(line, name), 100) || "…";
  const key = bytesOf(line, "key");
  return row(
    time,
    el("span." + (line.op === "put" ? "good" : "bad"), line.op.split("_")[0]),
    key ? keyLink(key) : `all keys from ${bound("start")} up to ${bound("end")}`,
    "size" in line && size(line.size),
    line.revision,
  );
}

export async function showLive(main, { prefix }, signal) {
  const input = withShortcut("/", keyInput("Prefix", prefix, "Keys that begin with…"));
  const toggle = el("button.primary", "Start");
  const state = el("p", { role: "status" });
  const note = el("div");
  const list = el("section.card.list");
  const counter = el("span.muted");
  const feed = table("changes", ["Seen", "Change", "Key", "Size", "Revision"], []);
  let fresh = [];
  let count = 0;
  let since; // the position at which the feed resumes
  let group; // of a sharded store, once the server has asked for one
  let drawing; // the timer of the next draw
  let running; // aborts the following; undefined while it is paused

  const tell = (tone, text) => fill(state, el("span.badge." + tone, text));

  function draw() {
    const body = feed.tBodies[0];
    body.prepend(...fresh.slice(-LINES).map(drawLine).reverse());
    while (body.rows.length > LINES) body.lastChild.remove();
    if (!feed.isConnected) fill(list, feed);
    fill(counter, plural(count, "change"), count > LINES && `; the last ${LINES} are shown`);
    fresh = [];
    drawing = undefined;
  }

  function add(lines) {
    const time = new Date();
    for (const line of lines) fresh.push(Object.assign(line, { time }));
    drawing ??= setTimeout(draw, DRAW_MS);
  }

  // In a sharded store, a feed without a tag covers one group: that of this node.
  async function openStream(stop) {
    const query = { prefix64: prefix, since, group, keys_only: true };
    return request("changes", query, { signal: stop }).catch((error) => {
      if (error.code !== "needs_group" || group) throw error;
      group = error.group;
      fill(
        note,
        el(
          "p.notice",
          "The store is sharded, so you see only the keys of this node's " +
            `group, ${group}. To follow keys in another group, include their {tag} in the prefix.`,
        ),
      );
      return openStream(stop);
    });
  }

  // Shows whole commits only: a stream that is cut off resumes after the last of them.
  async function readStream(stop) {
    const response = await openStream(stop);
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    let unfinished = "";
    let commit = [];
    let store = "";
    while (true) {
      const { value: chunk } = await reader.read();
      if (!chunk || stop.aborted) return;
      const lines = (unfinished + chunk).split("\n");
      unfinished = lines.pop();
      for (const line of lines.map(parse)) {
        if (line.op === "end") return;
        if (line.op === "start") {
          store = line.history;
          tell("good", "Following");
        } else if (line.op !== "progress") commit.push(line);
        if (line.more) continue;
        since = `${store}.${line.revision}`;
        count += commit.length;
        add(commit);
        commit = [];
      }
    }
  }

  // After the end of a stream the next request learns the reason, such as a 401 or a 410.
  async function follow(paused) {
    while (!paused.aborted) {
      const stream = new AbortController();
      const hide = () => document.hidden && stream.abort();
      addEventListener("visibilitychange", hide, { signal: stream.signal });
      try {
        await readStream(AbortSignal.any([paused, stream.signal]));
      } catch (error) {
        if (error.status === 410) {
          since = undefined;
          add([{ op: "lost" }]);
        } else if (error.status < 500) {
          pause();
          report(error);
        }
      }
      stream.abort();
      if (!paused.aborted) tell("warn", "Reconnecting");
      await rest(1000);
    }
  }

  function pause() {
    running?.abort();
    running = undefined;
    fill(toggle, since ? "Resume" : "Start");
    tell("muted", since ? "Paused" : "Not following");
  }

  function start() {
    running = new AbortController();
    fill(toggle, "Pause");
    tell("warn", "Connecting");
    follow(AbortSignal.any([signal, running.signal]));
  }

  function reset() {
    clearTimeout(drawing);
    prefix = readPrefix(input);
    fresh = [];
    count = 0;
    since = undefined;
    drawing = undefined;
    pause();
    fill(feed.tBodies[0]);
    fill(counter);
    fill(
      list,
      empty(
        "See changes as they are committed",
        el("p", "Press Start. While you follow changes, the store uses a little more disk space."),
      ),
    );
  }

  input.oninput = () => {
    reset();
    history.replaceState(history.state, "", address("live", { prefix }));
  };
  reset();
  fill(
    main,
    el("form.bar", { onsubmit: action(() => (running ? pause() : start())) }, input, toggle),
    note,
    el("div.bar", state, counter),
    list,
  );
}
