// The list of tokens, and creating and revoking them. A new token is only ever in this page.

import {json, request} from "./api.js";
import {ask, button, el, fill, keyInput, row, table} from "./page.js";
import {from64, readKey, showKey, to64} from "./text.js";

const SCOPES = ["read", "write", "admin", "backup", "metrics"];

// Says why a listed token does not work everywhere, or nothing.
function describeLimits({shadowed, groups}) {
  return (shadowed ? " shadowed by the token_file" : "") +
    (groups ? ` only in ${groups.join(", ")}` : "");
}

export async function showTokens(main, view, signal) {
  const news = el("div", {role: "status"});
  const list = el("div.card.list");

  async function load() {
    const {tokens} = await json(request("admin/tokens", {}, {signal}));
    fill(list, table("tokens", ["Name", "Scopes", "Prefix", ""], tokens.map((token) => row(
      el("span", el("b", token.name), el("small", describeLimits(token))),
      token.scopes.join(", "), showKey(from64(token.prefix64)) || "all keys",
      token.source === "managed" ? button("Revoke", () => askToRevoke(token.name), "risky")
        : el("small", `from the ${token.source}`)))));
  }

  // The result is shown first, so that a failure to load the list cannot lose a new token.
  async function change(path, options) {
    const {token, unconfirmed} = await json(request(path, {}, options));
    fill(news,
      token && el("p.notice.good", "Copy the token now. It is not shown again: ",
        el("code", token)),
      unconfirmed.length && el("p.notice.warn", `No response from ${unconfirmed.join(", ")}. ` +
        "Such a node gets the change before its next write."));
    await load();
  }

  function askToRevoke(name) {
    ask(`Revoke ${name}?`, el("p", "Every client that uses it is refused from now on."),
      el("button.danger", "Revoke"), () => change(`admin/tokens/${name}`, {method: "DELETE"}));
  }

  function askToCreate() {
    const name = el("input", {required: true, ariaLabel: "Name", placeholder: "Name"});
    const prefix = keyInput("Prefix", "", "Prefix, such as shop/; empty for all keys");
    const boxes = SCOPES.map((value) =>
      el("input", {type: "checkbox", value, checked: value === "read"}));
    const body = () => JSON.stringify({
      name: name.value,
      scopes: boxes.filter((box) => box.checked).map((box) => box.value),
      prefix64: prefix.value ? to64(readKey(prefix.value)) : undefined,
    });

    const headers = {"Content-Type": "application/json"};
    ask("New token", [name, prefix, el("div.bar", boxes.map((box) => el("label", box, box.value)))],
      el("button.primary", "Create"),
      async () => change("admin/tokens", {method: "POST", headers, body: body()}));
  }

  await load();
  fill(main, el("div.bar.end", button("New token", askToCreate, "primary")), news, list);
}
