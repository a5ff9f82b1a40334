// Shows the screen that the fragment names. Leaving a screen aborts its signal.

import { BASE, keepToken, keptToken, may, request, session, signIn, withinToken } from "./api.js";
import { copyButton } from "./clipboard.js";
import { showKeys } from "./key_list.js";
import { showLive } from "./live_changes.js";
import {
  $,
  action,
  address,
  ask,
  button,
  el,
  empty,
  fill,
  mayDiscardDraft,
  readAddress,
  report,
  rest,
} from "./dom.js";
import { noteArrival } from "./list_position.js";
import { handleShortcut } from "./shortcuts.js";
import { showStatus } from "./status.js";
import { showTokens } from "./tokens.js";
import { showNew, showValue } from "./value.js";

const SCREENS = new Map([
  ["status", { title: "Status", show: showStatus }],
  ["keys", { title: "Keys", show: showKeys, scope: "read" }],
  ["value", { title: "Value", show: showValue, scope: "read", tab: "keys" }],
  ["new", { title: "New key", show: showNew, scope: "write", tab: "keys" }],
  ["live", { title: "Live", show: showLive, scope: "read" }],
  ["tokens", { title: "Tokens", show: showTokens, scope: "admin" }],
]);
const TOKEN_COMMAND = "sudo varve token create NAME --scopes read,write";
const TICK_GAP_MS = 10000;
const RETRY_MS = 2000;

const main = $("main");
let visit = new AbortController();
let tickedAt = Date.now();

const offers = (name) =>
  SCREENS.has(name) && [undefined, ...session.scopes].includes(SCREENS.get(name).scope);

// Shows the tabs that the token allows, and marks any that the list `current` names.
function drawTabs(current) {
  const tabs = (may("read") ? ["status", "keys", "live"] : ["status", "new"]).filter(offers);
  if (session.name && may("admin")) tabs.push("tokens"); // without a name, it needs no token
  const links = tabs.map((to) =>
    el(
      "a",
      { href: address(to), ariaCurrent: current.includes(to) ? "page" : null },
      SCREENS.get(to).title,
    ),
  );
  fill($("nav"), links);
}

async function navigate() {
  if (!session.scopes.length) return;
  visit.abort();
  visit = new AbortController();

  let [name, view] = readAddress();
  if (!offers(name)) name = (session.prefix || name === "new") && may("read") ? "keys" : "status";
  const { title, show, tab } = SCREENS.get(name);
  drawTabs([name, tab]);
  document.title = `${title} · varve at ${location.host}`;
  $("#problem").hidden = true;
  fill($("dialog")).close();
  fill(main);
  await show(main, { ...view, prefix: withinToken(view.prefix ?? "") }, visit.signal).catch(report);
}

async function enter(token) {
  await signIn(token);
  fill($("#who"), el("span", session.name), " · Sign out");
  $("#who").hidden = !session.name;
  if (!$(".draft")) navigate();
}

// Tries until the server responds, because no screen can be shown before that.
async function start() {
  try {
    await enter(keptToken());
  } catch (error) {
    report(error);
    if (error.status !== 401) rest(RETRY_MS).then(start);
  }
}

function drawTokenAdvice() {
  // A line must not break between the two hyphens of an option.
  const words = TOKEN_COMMAND.split(" ").flatMap((word) => [el("span", word), " "]);
  const copier = copyButton("command", () => TOKEN_COMMAND);
  return el(
    "div.advice",
    el("p", el("b", "No token yet? "), "Ask an administrator, or run this on the server:"),
    el("div.command", el("code", words), copier),
    el(
      "p",
      "To manage tokens here, add the scope ",
      el("code", "admin"),
      ". See “Manage tokens” in access.md.",
    ),
  );
}

// A draft outlives a revoked token.
function askForToken() {
  keepToken("");
  $("#problem").hidden = true;
  if (!$(".draft")) {
    visit.abort();
    fill(main, empty("This store needs a token", button("Sign in", askForToken, "primary")));
  }
  const input = el("input", {
    type: "password",
    required: true,
    ariaLabel: "Token",
    placeholder: "Token",
  });
  const intro = el("p", "Paste a token. You stay signed in until you close this tab.");

  ask("Sign in", [intro, input, drawTokenAdvice()], el("button.primary", "Sign in"), () =>
    enter(input.value).catch((error) => {
      if (error.status !== 401) throw error;
      // Only the problem for an expired token contains a time.
      const [time] = /\d{4}-\d\d-\d\dT[\d:.]+Z/.exec(error.detail) ?? [];
      if (time) throw new Error(`This token expired on ${new Date(time).toLocaleString()}.`);
      throw new Error("This token is unknown. It may be incomplete or revoked.");
    }),
  );
}

// Opens the OpenAPI document in a new tab. That tab could send a token only in its URL, so on a
// server with tokens it gets a copy.
async function openApiDocument() {
  const copy = await (await request("openapi.json")).blob();
  const href = session.name ? URL.createObjectURL(copy) : new URL("openapi.json", BASE);
  el("a", { href, target: "_blank" }).click();
}

// Redraws the relative times. The page's timer stands still while the machine sleeps, so a gap in
// the browser's clock is a reason to get the server's time again, which any response includes.
function tick() {
  if (document.hidden) return;
  const times = document.querySelectorAll("time");
  for (const time of times) time.redraw();
  if (times.length && Math.abs(Date.now() - tickedAt) > TICK_GAP_MS) request("token").catch(report);
  tickedAt = Date.now();
}

$("#openapi").onclick = action(openApiDocument);
$("#who").onclick = action(() => {
  keepToken("");
  location.reload();
});
addEventListener("hashchange", ({ oldURL }) => {
  if (!mayDiscardDraft()) return history.pushState({ from: location.hash }, "", oldURL);
  visit.abort(); // before the scrolling, because a list notes its place when it is left
  noteArrival(new URL(oldURL).hash);
  main.focus({ preventScroll: true });
  scrollTo(0, 0);
  navigate();
});
addEventListener("keydown", handleShortcut);
addEventListener("beforeunload", (event) => $(".draft") && event.preventDefault());
addEventListener("unauthorized", askForToken);
setInterval(tick, 1000);
history.scrollRestoration = "manual"; // the browser would scroll before a list has been read
noteArrival();
start();
