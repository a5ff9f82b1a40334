// Value: shows, edits, renames and deletes one key. Every write checks the revision that was read.

import { bytesOf, may, now, readItem, request } from "./api.js";
import { copyButton, copyCurlButton, copyKeyButton } from "./clipboard.js";
import { makeEditable } from "./editor_text.js";
import {
  action,
  address,
  ask,
  button,
  changed,
  el,
  empty,
  escapeNote,
  expiry,
  fill,
  keyInput,
  mayDiscardDraft,
  readOnlyNotice,
  report,
  reveal,
} from "./dom.js";
import { crumbs, noteWrite, returnToList, switchToKey } from "./list_position.js";
import { withShortcut } from "./shortcuts.js";
import {
  asHex,
  asJson,
  asText,
  decode,
  isJson,
  readKey,
  readTtl,
  showKey,
  size,
  to64,
} from "./format.js";

const VIEW_BYTES = 64 << 10;
const EDIT_BYTES = 1 << 20;
const UPLOAD_BYTES = 64 << 20;
const PIECE_BYTES = 3 << 18;
const COLOURED_PARTS = 3000;
const COMMIT_MS = 1000; // how long a commit is assumed to take at most
const ABSENT = { revision: "0" };
const LIFETIMES_MS = { Never: 0, "In a minute": 60e3, "In an hour": 3600e3, "In a day": 86400e3 };

// By their first bytes. SVG and HTML can hold scripts, so they are only ever shown as text.
const IMAGES = {
  // biome-ignore lint/suspicious/noControlCharactersInRegex: the signature has one
  "image/png": /^\x89PNG\r\n\x1a\n/,
  "image/jpeg": /^\xff\xd8\xff/,
  "image/gif": /^GIF8[79]a/,
  "image/webp": /^RIFF.{4}WEBP/s,
};

let savedKey; // a key that has just been written, until its screen has said so

const readWhole = async (key, signal) =>
  (await request("kv?raw", { key64: key }, { signal })).blob();
const lifetimeOf = ({ expires_at, expires_at_ms }) => ({ expires_at, expires_at_ms });
const expiryMs = ({ expires_at = 0, expires_at_ms = expires_at * 1000 }) => expires_at_ms;
const hasPassed = (lifetime) => expiryMs(lifetime) <= now() * 1000;

// Reads at most `limit` bytes of a value. `text` is undefined unless they are UTF-8.
async function read(key, limit, signal) {
  const response = await request("kv?raw", { key64: key }, { signal }).catch((error) =>
    error.code === "not_found" ? undefined : Promise.reject(error),
  );
  if (!response) return ABSENT;
  // A proxy may remove our own header, but usually keeps the ETag.
  const tag = response.headers.get("X-Varve-Revision") ?? response.headers.get("ETag");
  const revision = tag?.match(/\d+/)?.[0];
  if (!revision) throw new Error("A proxy has removed the X-Varve-Revision header.");
  const reader = response.body.getReader();
  const chunks = [];
  let length = 0;
  while (length <= limit) {
    const { value: chunk } = await reader.read();
    if (!chunk) break;
    chunks.push(chunk);
    length += chunk.length;
  }
  await reader.cancel();
  const bytes = new Uint8Array(await new Blob(chunks).slice(0, limit).arrayBuffer());
  // Only a listing has the expiry. If it is of a later revision, a save fails its check anyway.
  const item = await readItem(key, signal);
  if (!item) return ABSENT;
  const cut = length > limit;
  return {
    ...item,
    bytes,
    cut,
    text: decode(bytes, cut),
    size: cut ? item.size : length,
    revision,
  };
}

// In pieces, so that the page stays responsive.
async function toBase64(blob) {
  const reader = new FileReader();
  const pieces = [];
  for (let at = 0; at < blob.size; at += PIECE_BYTES) {
    reader.readAsDataURL(blob.slice(at, at + PIECE_BYTES));
    await new Promise((resolve) => (reader.onloadend = resolve));
    if (reader.error) throw reader.error;
    pieces.push(new Blob([reader.result.split(",")[1]]));
  }
  return pieces;
}

const checkLine = (key, revision) =>
  `{"op":"check","key64":"${to64(key)}","revision":${revision}}\n`;

// A PUT could not keep the exact expiry; an item in a batch can. `more` is further lines of it.
async function write(key, content, base, ttlMs, { more = "", signal }) {
  const lifetime =
    ttlMs === "keep" ? lifetimeOf(base) : { op: "put", ttl_ms: Number(ttlMs) || undefined };
  const item = JSON.stringify({ key64: to64(key), ...lifetime }).slice(0, -1);
  const body = new Blob([
    checkLine(key, base.revision),
    more,
    `${item},"value":"`,
    ...(await toBase64(new Blob([content]))),
    '"}',
  ]);
  const headers = { "Content-Type": "application/x-ndjson" };
  noteWrite(key);
  await request("kv/batch", {}, { method: "POST", headers, body, signal });
}

// Returns whether the key, of which `read` has returned `value`, has exactly this content.
async function hasContent(key, value, content, signal) {
  const blob = new Blob([content]);
  if (value.size !== blob.size) return false;
  const stored = value.cut ? (await read(key, blob.size, signal)).bytes : value.bytes;
  return new Uint8Array(await blob.arrayBuffer()).every((byte, at) => byte === stored?.[at]);
}

// Returns whether `value` has the expiry that `write` gives it with these arguments.
function hasExpiry(value, base, ttlMs) {
  if (ttlMs === "keep") return expiryMs(value) === expiryMs(base);
  if (!Number(ttlMs)) return !value.expires_at;
  return Math.abs(expiryMs(value) - value.modified_at_ms - ttlMs) < COMMIT_MS;
}

function showSavedKey(key, by) {
  savedKey = key;
  switchToKey(key, by);
}

// Copies a key with its expiry, and replaces nothing. A move deletes it in the same batch.
async function copyKey(from, to, isMove) {
  const value = await read(from, UPLOAD_BYTES);
  if (value === ABSENT) throw new Error("The key was deleted or has expired.");
  const removal = checkLine(from, value.revision) + `{"op":"delete","key64":"${to64(from)}"}\n`;
  try {
    await write(to, value.bytes, { ...value, ...ABSENT }, "keep", { more: isMove ? removal : "" });
  } catch (error) {
    if (error.status !== 412) throw error;
    // A browser repeats a request whose connection breaks, so this very move may have happened.
    const isGone = isMove && !(await readItem(from));
    if (isGone && (await hasContent(to, await read(to, VIEW_BYTES), value.bytes))) return;
    const isTaken = error.failed_ops[0].index === 0;
    throw new Error(
      isTaken ? "A key with this name already exists." : "The key has changed. Try again.",
    );
  }
}

async function download(key) {
  const bytes = await readWhole(key);
  const href = URL.createObjectURL(new Blob([bytes], { type: "application/octet-stream" }));
  el("a", { href, download: showKey(key.split("/").at(-1), 100) || "value" }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60000);
}

// Copies the value as it is stored: all of it, and not indented. A clipboard takes only text, so
// other bytes are copied as base64.
function copyValueButton(key, { cut, text }) {
  const readBase64 = async () => new Blob(await toBase64(await readWhole(key))).text();
  if (text === undefined) return copyButton("value as base64", readBase64, "Copy");

  return copyButton(
    "value",
    async () => {
      const whole = cut ? decode(await (await readWhole(key)).arrayBuffer()) : text;
      if (whole === undefined)
        throw new Error("Part of this value is not text. Download it instead.");
      return whole;
    },
    "Copy",
  );
}

// Returns why the text is not JSON, if it seems meant to be: it replaces JSON, or looks like it.
function findJsonMistake(key, text, isNew, replacesJson) {
  const isMeant = isNew ? key.endsWith(".json") || /^\s*{/.test(text) : replacesJson;
  try {
    if (isMeant) JSON.parse(text);
  } catch (error) {
    return error.message;
  }
}

function imageType({ bytes }) {
  const beginning = String.fromCharCode(...bytes.subarray(0, 12));
  return Object.keys(IMAGES).find((type) => IMAGES[type].test(beginning));
}

// Calls `giveUp` if the value only begins like an image.
function drawImage(value, giveUp) {
  const image = el("img", { alt: "The value as an image" });
  const load = async () => {
    const bytes = value.cut ? await readWhole(bytesOf(value, "key")) : value.bytes;
    image.src = URL.createObjectURL(new Blob([bytes], { type: imageType(value) }));
    await image.decode().catch(giveUp);
    URL.revokeObjectURL(image.src);
  };
  load().catch(report);
  return image;
}

function drawContent(value) {
  const views = {
    Image: imageType(value),
    JSON: isJson(value.text, value.cut) && (() => asJson(value.text)),
    Text: value.text !== undefined && (() => asText(value.text)),
    Hex: () => asHex(value.bytes),
  };
  const pre = el("pre", { tabIndex: 0 });
  const showText = (name) => {
    const parts = views[name]();
    const plain = parts
      .splice(COLOURED_PARTS)
      .map(([text]) => text)
      .join("");
    // Blocks that are out of sight need no layout.
    const [next, ...blocks] = plain.match(/(?:[^\n]*\n?){1,200}/g);
    fill(
      pre,
      parts.map(([text, kind]) => (kind ? el("span." + kind, text) : text)),
      next,
      blocks.map((block) => block && el("div", block)),
    );
  };
  const choose = (name) => {
    const showHex = () => choose("Hex");
    if (name === "Image") fill(pre, drawImage(value, showHex));
    else showText(name);
    pre.className = name.toLowerCase();
    note.hidden = !value.cut || name === "Image";
    for (const tab of tabs) tab.ariaPressed = tab.textContent === name;
  };
  const tabs = Object.keys(views)
    .filter((name) => views[name])
    .map((name) => button(name, () => choose(name)));
  const note = el("small", `Only the first ${size(VIEW_BYTES)} are shown.`);
  choose(tabs[0].textContent);
  return el("section.card.list", el("div.tabs", tabs, note), pre);
}

const drawFacts = (value) =>
  el(
    "p.muted",
    el("b", size(value.size)),
    ` · revision ${value.revision} · changed `,
    changed(value),
    " · ",
    expiry(value, "expires in") ?? "no expiry",
  );

// Says why a value cannot be edited as text.
function explainObstacle({ cut, text }) {
  let obstacle = "has line endings that editing would change";
  if (cut) obstacle = `is larger than ${size(EDIT_BYTES)}`;
  else if (text === undefined) obstacle = "is not UTF-8 text";
  return (
    `This value cannot be edited here, because it ${obstacle}. ` +
    "You can replace it with a file, or change when it expires."
  );
}

function describeConflict(isNew, isSame) {
  if (isNew && isSame)
    return "This key already exists with this value. Your save may have made it.";
  let reason = isSame ? "the key has changed" : "somebody else has written this key";
  if (isNew) reason = "this key already exists";
  return `Not saved, because ${reason}. Its value is below.`;
}

// `name` gives the key. `original` is the value with which the draft begins.
function drawEditor(name, original, done, cancel) {
  const text = original === ABSENT ? "" : original.text;
  const editable = original.cut || text === undefined ? undefined : makeEditable(text);
  const area = el("textarea", {
    ariaLabel: "Value",
    spellcheck: false,
    disabled: !editable,
    value: editable ? editable.shown : "",
    selectionEnd: 0,
    placeholder: editable ? "Type the value, or choose a file" : explainObstacle(original),
  });
  const oneLine = el("input", { type: "checkbox", checked: editable?.isOneLineJson });
  const file = el("input", { type: "file", ariaLabel: "File" });
  file.onchange = () => (area.disabled = !editable || file.files.length > 0);
  const keep = new Option("Unchanged", "keep");
  const ttl = el(
    "select",
    keep,
    Object.entries(LIFETIMES_MS).map(([label, ms]) => new Option(label, ms)),
    new Option("Another time…", "other"),
  );
  const otherTtl = el("input.ttl", {
    ariaLabel: "Time to live",
    placeholder: "90s, 1h30m, 2w",
    hidden: true,
  });
  ttl.onchange = () => {
    otherTtl.hidden = ttl.value !== "other";
    otherTtl.focus();
  };
  const submit = withShortcut("Control+Enter", el("button.primary", "Save"));
  const conflict = el("div");
  const facts = el("div", original !== ABSENT && drawFacts(original));
  const unconfirmed = []; // the { key, content } of each save that may or may not have happened
  let saving; // aborts the running save
  let acceptedText; // a text that the user wants to save although it is not valid JSON
  if (original === ABSENT) keep.remove();

  // Returns the new value, or undefined if the user has changed at most the expiry.
  function readDraft() {
    const upload = file.files[0];
    if (upload?.size > UPLOAD_BYTES) throw new Error(`The file exceeds ${size(UPLOAD_BYTES)}.`);
    const draft = upload ?? editable?.toValue(area.value, oneLine.checked);
    return draft === original.text ? undefined : draft;
  }

  // Only the button in a warning accepts it, so repeating Save never does. That button ignores the
  // second half of a double click, which was aimed at whatever was there before.
  function warn(text, label, accept, details) {
    const run = action(accept);
    const onclick = (event) => event.detail <= 1 && run(event);
    const offer = label && el("button.risky", { type: "button", onclick }, label);
    fill(conflict, el("p.notice.warn", { role: "alert" }, text, offer), details);
    conflict.scrollIntoView({ block: "nearest" });
  }

  // Shows what has happened to the key, and offers to save on top of exactly that. `isSame` says
  // that the key has the value that was to be saved.
  function showConflict(key, isEdited, stored, isSame) {
    // Overwriting keeps the stored expiry, but makes a key permanent only if the user chooses that.
    const base = isEdited && !stored.expires_at ? { ...stored, ...lifetimeOf(original) } : stored;
    const accept = () => saveLocked({ key, isEdited, base });
    const needsExpiry = isEdited && base.expires_at && (stored === ABSENT || hasPassed(base));
    if (needsExpiry) {
      if (ttl.value === "keep") ttl.value = "other";
      keep.remove();
      ttl.onchange();
    }
    // The heading shows the expiry that "Unchanged" stands for.
    const hasFacts = keep.isConnected && stored !== ABSENT;
    fill(facts, hasFacts && drawFacts({ ...original, ...lifetimeOf(base) }));

    if (stored !== ABSENT) {
      let text = describeConflict(original === ABSENT, isSame);
      if (needsExpiry) text += " To overwrite it, choose when it expires.";
      else if (base.expires_at !== stored.expires_at && ttl.value === "keep") {
        text += " If you overwrite it, it expires as the heading says.";
      }
      const label = isEdited ? "Overwrite it" : "Change only the expiry";
      return warn(text, label, accept, [drawFacts(stored), drawContent(stored)]);
    }

    const text = "Not saved, because the key was deleted or has expired.";
    if (!isEdited) return warn(text);
    if (!original.expires_at) return warn(text, "Create it again", accept);
    warn(`${text} To create it again, choose when it expires.`, "Create it again", accept);
  }

  // `accepted` is the conflict whose button the user has clicked, if any.
  async function save(accepted, signal) {
    const key = name();
    const draft = readDraft();
    const ttlMs = ttl.value === "other" ? readTtl(otherTtl.value) : ttl.value;

    const mistake =
      !file.files.length &&
      area.value !== acceptedText &&
      findJsonMistake(key, area.value, original === ABSENT, editable?.isJson);
    if (mistake) {
      const warnedText = area.value;
      return warn(`Not saved, because this is not valid JSON: ${mistake}`, "Save anyway", () => {
        acceptedText = warnedText;
        return saveLocked(accepted);
      });
    }

    // The user's consent doesn't extend to another key, or to a value that was edited afterward.
    const isEdited = draft !== undefined;
    const base = accepted?.key === key && accepted.isEdited === isEdited ? accepted.base : original;
    let content;
    const onConflict = () => resolveConflict({ key, content, isEdited, base, ttlMs }, signal);
    try {
      content = draft ?? (base.cut ? await readWhole(key, signal) : base.bytes);
      // Read the expiry again, because it moves with the server's clock, which may have been set.
      const current = ttlMs === "keep" && base.expires_at && (await readItem(key, signal));
      // An expiry that has passed would delete the permanent key that is to be overwritten.
      if (current && !current.expires_at && hasPassed(base)) return onConflict();
      const lifetime = current?.expires_at && lifetimeOf(current);
      await write(key, content, { ...base, ...lifetime }, ttlMs, { signal });
    } catch (error) {
      if (error.isInDoubt) unconfirmed.push({ key, content });
      if (error.status !== 412 && error.code !== "not_found") throw error;
      return onConflict();
    }
    await leave(done, key);
  }

  // The write that a save has run into may be the user's own: an earlier save whose response was
  // lost, or this very one, because a browser repeats a request whose connection breaks.
  async function resolveConflict({ key, content, isEdited, base, ttlMs }, signal) {
    const earlier = unconfirmed.filter((attempt) => attempt.key === key);
    if (!may("read")) {
      const doubt = earlier.length ? " Your earlier attempt may have created it." : "";
      throw new Error("Not saved, because this key already exists." + doubt);
    }
    const stored = await read(key, VIEW_BYTES, signal);
    const isSame = content !== undefined && (await hasContent(key, stored, content, signal));
    // Whoever creates a key has to learn that it existed, even with the same value.
    const mayBeOwn = original !== ABSENT || earlier.length > 0;
    if (mayBeOwn && isSame && hasExpiry(stored, base, ttlMs)) return leave(done, key);

    for (const attempt of earlier) {
      if (!(await hasContent(key, stored, attempt.content, signal))) continue;
      unconfirmed.splice(unconfirmed.indexOf(attempt), 1);
      return save({ key, isEdited, base: { ...stored, cut: base.cut, bytes: base.bytes } }, signal);
    }
    showConflict(key, isEdited, stored, isSame);
  }

  // Disables the form during a save, because anything typed in the meantime would be lost.
  async function saveLocked(accepted) {
    const focused = document.activeElement;
    const controls = [...form.elements].filter((one) => !one.disabled && one !== canceller);
    const lock = (isLocked) => {
      saving = isLocked ? new AbortController() : undefined;
      form.ariaBusy = isLocked;
      for (const control of controls) control.disabled = isLocked;
    };
    lock(true);
    await save(accepted, saving.signal).finally(() => {
      lock(false);
      focused.focus({ preventScroll: true });
    });
  }

  function leave(next, key) {
    form.className = "";
    return form.isConnected && next(key);
  }

  const canceller = withShortcut(
    "Escape",
    button("Cancel", () => (saving ? saving.abort() : mayDiscardDraft() && leave(cancel))),
  );
  const form = el(
    "form",
    { onsubmit: action(saveLocked), oninput: () => (form.className = "draft") },
    facts,
    editable?.isTooLong && el("p.notice", "This JSON is too long to be shown indented."),
    area,
    el(
      "div.bar",
      el("label", "Expires", ttl),
      otherTtl,
      file,
      oneLine.checked && el("label", oneLine, "Save on one line"),
      el("div.group", canceller, submit),
    ),
    conflict,
  );
  return form;
}

export async function showValue(main, { key, by }, signal) {
  if (!key) return location.replace(address("keys"));
  const goBack = () => returnToList(key.slice(0, key.lastIndexOf(by || "/") + 1), by);
  const title = [
    el("div.trail", withShortcut("Escape", button("Back", goBack, "back")), crumbs(key, by)),
    el("div.name", el("h1.key", showKey(key)), copyKeyButton(key)),
    readOnlyNotice(),
  ];

  async function edit() {
    const value = await read(key, EDIT_BYTES, signal);
    if (value !== ABSENT) return openEditor(value);
    await view();
    throw new Error("The key was deleted or has expired.");
  }

  function openEditor(value) {
    fill(
      main,
      title,
      drawEditor(() => key, value, viewSaved, view),
    );
    main.querySelector("textarea:enabled, input").focus();
  }

  function askToDelete({ revision }) {
    ask(
      "Delete this key?",
      el("p", el("code", showKey(key, 200)), " will be deleted permanently."),
      el("button.danger", "Delete"),
      async () => {
        const headers = { "If-Match": `"${revision}"` };
        try {
          noteWrite(key);
          await request("kv", { key64: key }, { method: "DELETE", headers });
        } catch (error) {
          if (error.status !== 412) throw error;
          const value = await read(key, VIEW_BYTES, signal);
          // If the key is gone, that may be the result of an attempt whose response was lost.
          if (value !== ABSENT) return show(value, drawDeleteConflict(value));
        }
        if (!signal.aborted) goBack();
      },
    );
  }

  function drawDeleteConflict(value) {
    const text = "Not deleted, because the key has changed. Its new value is below.";
    const offer = button("Delete it anyway…", () => askToDelete(value), "risky");
    return el("p.notice.warn", { role: "alert" }, text, offer);
  }

  function askForName(verb) {
    const input = keyInput("New key", key, "New key");
    input.required = true;
    ask(`${verb} this key`, [input, escapeNote(input)], el("button.primary", verb), async () => {
      const newKey = readKey(input.value);
      await copyKey(key, newKey, verb === "Rename");
      if (!signal.aborted) showSavedKey(newKey, by);
    });
  }

  const view = async () => show(await read(key, VIEW_BYTES, signal));

  // Reading the key again may hang or fail, which must not pass for a failure of the save.
  async function viewSaved() {
    fill(main, title, el("p.notice.good", "The key is saved.", button("Show it", view)));
    await view().catch(({ name, status, message }) => {
      const error = new Error(`The key is saved, but reading it again has failed. ${message}`);
      throw Object.assign(error, { name, status });
    });
  }

  function show(value, notice) {
    if (value === ABSENT) {
      const create = may("write") && button("Create it", () => openEditor(ABSENT));
      fill(main, title, empty("There is no such key", create));
      return;
    }
    const tools = el(
      "div.group",
      may("write") && button("Edit", edit, "primary"),
      copyValueButton(key, value),
      copyCurlButton("kv", { key64: key }),
      button("Download", () => download(key)),
      may("write") && button("Rename…", () => askForName("Rename")),
      may("write") && button("Duplicate…", () => askForName("Duplicate")),
      may("write") && button("Delete…", () => askToDelete(value), "risky"),
    );
    fill(main, title, el("div.bar", drawFacts(value), tools), notice, drawContent(value));
    if (!main.contains(document.activeElement)) main.focus({ preventScroll: true });
  }

  const isSaved = savedKey === key;
  savedKey = undefined;
  fill(main, title);
  await (isSaved ? viewSaved() : view());
}

export async function showNew(main, { prefix, by }) {
  const input = keyInput("Key", prefix, "Key (write any byte like \\x00)");
  const saved = el("p.notice", { role: "status", hidden: true });
  const done = (key) => {
    if (may("read")) showSavedKey(key, by);
    else reveal(saved, "Saved ", el("code", showKey(key, 200)));
  };
  const cancel = () => returnToList(prefix, by);
  const editor = drawEditor(() => readKey(input.value), ABSENT, done, cancel);
  input.required = true;
  editor.prepend(el("div.bar", input), escapeNote(input));
  fill(main, el("h1", "New key"), editor, saved);
  input.focus();
}
