// Shows the screen that the fragment names. Leaving a screen aborts its signal.

import {keepToken, keptToken, may, session, signIn} from "./api.js";
import {showKeys} from "./keys.js";
import {showLive} from "./live.js";
import {$, action, address, ask, button, el, empty, fill, readAddress, report} from "./page.js";
import {showStatus} from "./status.js";
import {showTokens} from "./tokens.js";
import {showNew, showValue} from "./value.js";

const SCREENS = new Map([
  ["status", {title: "Status", show: showStatus}],
  ["keys", {title: "Keys", show: showKeys, scope: "read"}],
  ["value", {title: "Value", show: showValue, scope: "read", tab: "keys"}],
  ["new", {title: "New key", show: showNew, scope: "write", tab: "keys"}],
  ["live", {title: "Live", show: showLive, scope: "read"}],
  ["tokens", {title: "Tokens", show: showTokens, scope: "admin"}],
]);

const main = $("main");
let visit = new AbortController();

const offers = (name) => SCREENS.has(name) && [undefined, ...session.scopes].includes(
  SCREENS.get(name).scope);

async function navigate() {
  if (!session.scopes.length) return;
  visit.abort();
  visit = new AbortController();
  let [name, view] = readAddress();
  if (!offers(name)) name = session.prefix && may("read") ? "keys" : "status";
  const {title, show, tab} = SCREENS.get(name);
  const tabs = (may("read") ? ["status", "keys", "live"] : ["status", "new"]).filter(offers);
  if (session.name && may("admin")) tabs.push("tokens"); // without a name, it needs no token
  fill($("nav"), tabs.map((to) => el("a",
    {href: address(to), ariaCurrent: to === name || to === tab ? "page" : null},
    SCREENS.get(to).title)));
  document.title = `${title} · varve at ${location.host}`;
  $("#problem").hidden = true;
  fill($("dialog")).close();
  fill(main);
  await show(main, {...view, prefix: view.prefix || session.prefix}, visit.signal).catch(report);
}

async function enter(token) {
  await signIn(token);
  fill($("#who"), el("span", session.name), " · Sign out").hidden = !session.name;
  if (!$(".draft")) navigate();
}

// A draft outlives a revoked token.
function askForToken() {
  keepToken("");
  if (!$(".draft")) {
    visit.abort();
    fill(main, empty("This store needs a token", button("Sign in", askForToken, "primary")));
  }
  const input = el("input", {type: "password", required: true, ariaLabel: "Token"});
  const advice = el("p", "Paste a token. It stays in this tab until you sign out or close it.");
  ask("Sign in", [advice, input],
    el("button.primary", "Sign in"), () => enter(input.value).catch((error) => {
      throw error.status === 401 ? new Error("This token is unknown.") : error;
    }));
}

$("#who").onclick = action(() => {
  keepToken("");
  location.reload();
});
addEventListener("hashchange", ({oldURL}) => {
  if ($(".draft") && !confirm("Discard your changes?")) return history.pushState(null, "", oldURL);
  main.focus({preventScroll: true});
  scrollTo(0, 0);
  navigate();
});
addEventListener("beforeunload", (event) => $(".draft") && event.preventDefault());
addEventListener("unauthorized", askForToken);
enter(keptToken()).catch(report);
