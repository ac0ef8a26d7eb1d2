// What the buttons do, after they have asked.

import { READ_WITHIN_MS, call, read, resourcePath } from "./api.js";
import { el, show, time } from "./elements.js";

const choice = (name, label, options, selected) => [
  el("label", { for: name }, label),
  el("select", { id: name, name }, options.map(([value, text]) => el("option", { value, selected: value === selected }, text))),
];

/** A button is for a resource, or for a part of it: a key or a permit. */
const named = (name, key) => (key ? `key ${key} of ${name}` : name) + (name.endsWith("/*") ? " and all its instances" : "");
const target = (name, key) => ({ name, ...(key && { key }) });

/** Describes a pause, such as `paused for 5m (maintenance)`. */
export function paused({ left_seconds: left, reason }) {
  return `paused ${left === null ? "until resumed" : `for ${time(left)}`}${reason ? ` (${reason})` : ""}`;
}

/**
 * The pauses and the state that a resource, or one of its keys, has now. `own` is the pause that an operator has set on it.
 * `pause` ends last, and may be the vendor's or the template's.
 */
async function readStatus(name, key) {
  const resource = await read(resourcePath(name));
  const { pause = null, own_pause: own = null, state = "active" } = key ? (resource.key_statuses.find((of) => of.key === key) ?? {}) : resource;
  return { pause, own, state, at: performance.now() };
}

/** Two readings of one pause can differ by as long as a read may take. */
const SAME_END_SECONDS = READ_WITHIN_MS / 1000;

/** A vendor's short pauses come and go, and are no reason to ask again. */
const SHORT_PAUSE_SECONDS = 60;

/** Whether a pause has begun or grown between two readings of the status. */
function hasNewPause(before, now) {
  const elapsed = (now.at - before.at) / 1000;
  const left = (pause) => (pause ? (pause.left_seconds ?? Infinity) : 0);
  const hasGrown = (field, seconds) => left(now[field]) > Math.max(0, left(before[field]) - elapsed) + seconds;
  return Boolean(now.own && now.own.reason !== before.own?.reason) || hasGrown("own", SAME_END_SECONDS) || hasGrown("pause", SHORT_PAUSE_SECONDS);
}

/** The pause that ends last, unless that is the operator's own. */
function otherPause({ pause, own }) {
  return pause && (pause.left_seconds !== own?.left_seconds || pause.reason !== own?.reason) && pause;
}

const DEFAULT_PAUSE_SECONDS = 600;
const DURATIONS = [[`${DEFAULT_PAUSE_SECONDS}s`, "10 minutes"], ["3600s", "1 hour"], ["86400s", "1 day"], ["", "until resumed"]];

/** A pause replaces the existing one, so the defaults neither shorten that pause nor drop its reason. */
function pauseFields(status, name, key) {
  const { own } = status;
  const other = otherPause(status);
  const pause = own ?? other;
  const keepsEnd = pause?.left_seconds > DEFAULT_PAUSE_SECONDS;
  const options = keepsEnd ? [["keep", `until it ends anyway, in ${time(pause.left_seconds)}`], ...DURATIONS] : DURATIONS;
  return [
    own && el("p", { class: "existing" }, `It is already ${paused(own)}. A new pause replaces that one.`),
    other && el("p", { class: !own && "existing" }, `It is ${own ? "also" : "already"} ${paused(other)}. If that is the vendor's wait or a template's pause, it stays.`),
    choice("duration", "Duration", options, pause?.left_seconds === null ? "" : options[0][0]),
    own && el("label", { class: "check" }, el("input", { id: "shorten", name: "shorten", type: "checkbox" }), `Shorten the pause if the new one ends sooner${key && name.endsWith("/*") ? ", and every instance's pause of this key" : ""}`),
    el("label", { for: "reason" }, "Reason (shown to clients that are denied)"),
    el("input", { id: "reason", name: "reason", value: pause?.reason, maxlength: 200, autocomplete: "off" }),
  ];
}

function pauseRequest(name, key, { duration: chosen, reason, shorten }, { pause, own, at }) {
  const duration = chosen === "keep" ? `${Math.max(1, Math.ceil((own ?? pause).left_seconds - (performance.now() - at) / 1000))}s` : chosen;
  return { ...target(name, key), ...(duration && { duration }), reason, neverShorten: !shorten };
}

function resumeFields(status, name, key) {
  const pauses = [status.own, otherPause(status)].filter(Boolean);
  return [
    !key && el("p", {}, `A pause that an operator has set on a single ${name.endsWith("/*") ? "instance or " : ""}key stays.`),
    el("p", { class: "existing" }, `It is ${pauses.map(paused).join(", and also ") || "not paused"}.`),
  ];
}

/** @param {string} effect */
const retry = (effect) => ({
  question: (_, id) => `Send ${id} again?`,
  effect,
  fields: () => [],
  method: "OverviewService/RetryDeadLetters",
  request: (resource, id) => ({ resource, id }),
});

/** @type {(verb: string, effect: string) => object} */
const changeImport = (verb, effect) => ({
  question: (name, of) => `${verb} ${JSON.parse(of).consumer} at ${name}?`,
  effect,
  fields: () => [],
  method: "OverviewService/ChangeImport",
  request: (resource, of) => ({ resource, ...JSON.parse(of), action: `IMPORT_ACTION_${verb.toUpperCase()}` }),
});

const ACTIONS = {
  pauseImport: changeImport("Pause", "Its calls wait until you resume it, including those that arrive later. Calls in flight can still finish."),
  resumeImport: changeImport("Resume", "Its calls are sent again."),
  cancelImport: changeImport("Cancel", "Its waiting calls are not sent. Calls that the vendor has performed are not undone."),
  retry: retry("The call waits for its turn again."),
  retryUnknown: retry("The vendor may already have performed this call. Check that first, or it could be performed twice."),
  retryFailed: {
    ...retry("The calls wait for their turn again. Calls whose outcome is unknown are not sent."),
    question: (name, calls) => `Send ${calls} of ${name} again?`,
    request: (resource) => ({ resource }),
  },
  pause: {
    question: (name, key) => `Pause ${named(name, key)}?`,
    effect: "No new permits are granted until the pause ends. Permits that are already granted stay valid.",
    status: readStatus,
    isOutdated: hasNewPause,
    fields: pauseFields,
    method: "ResourceService/PauseResource",
    request: pauseRequest,
  },
  resume: {
    question: (name, key) => `Resume ${named(name, key)}?`,
    effect: "This ends the pause. It also clears all restrictions caused by vendor responses: waits, open circuits, reduced rates and lowered limits.",
    status: readStatus,
    isOutdated: hasNewPause,
    fields: resumeFields,
    method: "ResourceService/ResumeResource",
    request: target,
  },
  key: {
    question: (name, key) => `Change the state of ${named(name, key)}?`,
    effect: "A draining key gets no new permits, but its existing permits can finish. A disabled key gets no new permits, and its existing permits cannot be renewed.",
    status: readStatus,
    fields: ({ state }) => [
      el("p", { class: "existing" }, `It is ${state} now.`),
      choice("state", "New state", [["KEY_STATE_ACTIVE", "active"], ["KEY_STATE_DRAINING", "draining"], ["KEY_STATE_DISABLED", "disabled"]], `KEY_STATE_${state.toUpperCase()}`),
    ],
    method: "ResourceService/SetKeyState",
    request: (name, key, { state }) => ({ ...target(name, key), state }),
  },
  release: {
    question: (name, permit) => `Release permit ${permit} of ${name}?`,
    effect: "This frees the permit's slots for other workers. Do this only if the worker that holds the permit has stopped. If its call is still running, the limit could be exceeded.",
    fields: () => [],
    method: "PermitService/ReleasePermit",
    request: (_, permitId) => ({ permitId, outcome: "OUTCOME_UNKNOWN", byOperator: true }),
  },
  reset: {
    question: (name, limit) => `Reset the limit ${limit} of ${name}?`,
    effect: "This frees the slots of calls that were given up. Do this only if you know that the vendor has finished them. If they are still running, the vendor could get more calls at once than the limit allows.",
    fields: () => [],
    method: "ResourceService/ResetResource",
    request: (name, limit) => ({ name, limit }),
  },
};

/** Asks, and does it if the answer is yes. Returns when the dialog is closed. */
export async function perform(dialog, { action, name, of: part = "" }) {
  ask(dialog, ACTIONS[action], name, part, await ACTIONS[action].status?.(name, part));
  const closed = new Promise((resolve) => dialog.addEventListener("close", resolve, { once: true }));
  dialog.showModal();
  return closed;
}

/** Fills the dialog, and returns its form. If the status `shown` is outdated when the answer comes, it asks again. */
function ask(dialog, action, name, part, shown) {
  const { question, effect, status, isOutdated, fields, method, request } = action;
  const form = el(
    "form",
    { method: "dialog" },
    el("h2", { id: "question" }, question(name, part)),
    el("p", {}, effect),
    fields(shown, name, part),
    el("p", { class: "refusal", role: "alert" }),
    el("div", { class: "actions" }, el("button", { value: "yes", class: "yes" }, "Yes"), el("button", { value: "no", formnovalidate: true }, "No")),
  );
  dialog.replaceChildren(form);
  form.addEventListener("submit", async (event) => {
    if (event.submitter?.value === "no") return;
    event.preventDefault();
    const stated = Object.fromEntries(new FormData(form));
    try {
      const current = isOutdated && (await status(name, part));
      // The reader may have cancelled during the read.
      if (!dialog.open || !form.isConnected) return;
      if (current && isOutdated(shown, current)) return askAgain(ask(dialog, action, name, part, current));
      await call(method, request(name, part, stated, shown));
      dialog.close();
    } catch (error) {
      show(form.querySelector(".refusal"), error.message);
    }
  });
  return form;
}

/** The focus goes to "No", so that a second press of a key confirms nothing unread. */
function askAgain(form) {
  show(form.querySelector(".refusal"), "Nothing was changed, because a new pause has begun since this dialog opened. Check it, and answer again.");
  form.querySelector("[value=no]").focus();
}
