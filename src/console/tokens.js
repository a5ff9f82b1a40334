// The list of tokens, and creating and revoking them. A new token is only ever in this page.

import { json, request } from "./api.js";
import { copyButton } from "./clipboard.js";
import { ask, button, el, escapeNote, fill, keyInput, report, row, table } from "./dom.js";
import { from64, readKey, readTtl, showKey, to64 } from "./format.js";

const SCOPES = ["read", "write", "admin", "backup", "metrics"];

// Says why a listed token does not work everywhere, or nothing.
function describeLimits({ shadowed, groups }) {
  return (
    (shadowed ? " disabled by an entry in the token_file" : "") +
    (groups ? ` valid only in ${groups.join(", ")}` : "")
  );
}

function describeExpiry({ expires_at_ms: ms, expired }) {
  return ms ? (expired ? "expired " : "") + new Date(ms).toLocaleString() : "never";
}

function drawNewToken(token) {
  const copier = copyButton("token", () => token, "Copy");
  return el(
    "div.notice.good.token",
    el("p", "Copy the token now. It won't be shown again."),
    el("div.command", el("code", token), copier),
  );
}

function drawUnconfirmed(nodes) {
  return el(
    "p.notice.warn",
    `No response from ${nodes.join(", ")}. ` +
      "Each of these nodes will apply the change before its next write.",
  );
}

export async function showTokens(main, _view, signal) {
  const news = el("div", { role: "status" });
  const list = el("div.card.list");

  function drawToken(token) {
    const lastCell =
      token.source === "managed"
        ? button("Revoke", () => askToRevoke(token.name), "risky")
        : el("small", `from the ${token.source}`);
    return row(
      el("span", el("b", token.name), el("small", describeLimits(token))),
      token.scopes.join(", "),
      showKey(from64(token.prefix64)) || "all keys",
      describeExpiry(token),
      lastCell,
    );
  }

  async function load() {
    const { tokens } = await json(request("admin/tokens", {}, { signal }));
    const titles = ["Name", "Scopes", "Prefix", "Expires", ""];
    fill(list, table("tokens", titles, tokens.map(drawToken)));
  }

  // The result is shown first, so that a failure to load the list cannot lose a new token, or pass
  // for a failure of the change.
  async function change(path, options) {
    const { token, unconfirmed } = await json(request(path, {}, options));
    fill(news, token && drawNewToken(token), unconfirmed.length && drawUnconfirmed(unconfirmed));
    await load().catch(report);
  }

  function askToRevoke(name) {
    ask(
      `Revoke ${name}?`,
      el("p", "Clients that use this token will lose their access."),
      el("button.danger", "Revoke"),
      () => change(`admin/tokens/${name}`, { method: "DELETE" }),
    );
  }

  function askToCreate() {
    const name = el("input", { required: true, ariaLabel: "Name", placeholder: "Name" });
    const prefix = keyInput("Prefix", "", "Optional prefix, like shop/");
    const ttl = el("input", {
      ariaLabel: "Time to live",
      placeholder: "Optional time to live, like 30d",
    });
    const boxes = SCOPES.map((value) =>
      el("input", { type: "checkbox", value, checked: value === "read" }),
    );
    const body = () =>
      JSON.stringify({
        name: name.value,
        scopes: boxes.filter((box) => box.checked).map((box) => box.value),
        prefix64: prefix.value ? to64(readKey(prefix.value)) : undefined,
        ttl_ms: ttl.value ? readTtl(ttl.value) : undefined,
      });

    const headers = { "Content-Type": "application/json" };
    const labels = boxes.map((box) => el("label", box, box.value));
    const fields = el("div", name, prefix, escapeNote(prefix), ttl, el("div.bar", labels));
    fields.oninput = () => (fields.className = "draft");
    ask("New token", fields, el("button.primary", "Create"), async () =>
      change("admin/tokens", { method: "POST", headers, body: body() }),
    );
  }

  await load();
  fill(main, el("div.bar.end", button("New token", askToCreate, "primary")), news, list);
}
