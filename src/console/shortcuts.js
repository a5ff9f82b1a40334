// The keyboard's shortcuts. A control declares its own in `aria-keyshortcuts`, so a shortcut works
// exactly while its control is on the screen.

import { $, fill, mayDiscardDraft } from "./dom.js";

const TEXT_FIELDS = "textarea, select, input:not([type=checkbox], [type=file])";

// Gives a control the shortcut "/", "Escape" or "Control+Enter", and names it in the tooltip.
export const withShortcut = (shortcut, control) =>
  Object.assign(control, {
    ariaKeyShortcuts: shortcut,
    title: `Shortcut: ${shortcut.replace("Control", "Ctrl")}`,
  });

// The last control is the innermost one: the editor's Cancel comes after the screen's Back.
const controlFor = (shortcut) =>
  [...document.querySelectorAll(`main [aria-keyshortcuts="${shortcut}"]`)].findLast((control) =>
    control.checkVisibility(),
  );

function focusSearch() {
  const field = controlFor("/");
  field?.focus();
  field?.select();
}

function search() {
  if (controlFor("/")) return focusSearch();
  // Other screens lead to the list of keys, unless that would lose a draft or a new token.
  const keysTab = $("nav [href='#keys']");
  if (!keysTab || $(".draft, .token")) return;
  addEventListener("hashchange", focusSearch, { once: true });
  // A key's screen leads back to the list from which the key was opened.
  ($("main .back") ?? keysTab).click();
}

// Uses the screen's control if it has one. Otherwise it clears the filter, or leaves the field.
function onEscape(focused) {
  const control = controlFor("Escape");
  if (control) return control.click();
  if (focused.type === "search" && focused.value) {
    focused.value = "";
    focused.dispatchEvent(new Event("input"));
  } else if (focused.matches(TEXT_FIELDS)) {
    $("main").focus({ preventScroll: true });
  }
}

// A draft on the screen behind the dialog is not at risk, so only the dialog's own counts.
function closeDialog() {
  if (!$("dialog .draft") || mayDiscardDraft()) fill($("dialog")).close();
}

function submit() {
  const control = $("dialog[open] button:not([type=button])") ?? controlFor("Control+Enter");
  control?.click();
}

// Returns the function that a key press stands for, if any.
function findShortcut({ key, ctrlKey, metaKey, target }) {
  if (ctrlKey || metaKey) return key === "Enter" && submit;
  // The screen behind a dialog must not react.
  if ($("dialog").open) return key === "Escape" && closeDialog;
  if (key === "Escape") return onEscape;
  return key === "/" && !target.matches(TEXT_FIELDS) && search;
}

export function handleShortcut(event) {
  // While an input method composes a character, Escape and Enter belong to it.
  const run = !event.isComposing && findShortcut(event);
  if (!run) return;
  event.preventDefault();
  // A key that is held down must not save again, or leave one more screen.
  if (!event.repeat) run(event.target);
}
