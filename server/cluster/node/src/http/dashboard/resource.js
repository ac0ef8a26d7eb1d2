// All about one resource.

import { button } from "./access.js";
import { paused } from "./actions.js";
import { addressOf } from "./address.js";
import { read, resourcePath } from "./api.js";
import { backlogTables } from "./backlogs.js";
import { callTiles } from "./calls.js";
import { badge, bar, breakable, el, number, sentence, table, time } from "./elements.js";
import { history } from "./history.js";
import { limitCard } from "./limits.js";
import { instances, link } from "./overview.js";
import { pagedTable } from "./paging.js";

/** The node lists at most this many slots and consumers. */
const SLOTS_MAX = 10_000;
const CONSUMERS_MAX = 1_000;

export async function resource(name) {
  const aspects = ["", "/usage", "/why"].map((aspect) => read(resourcePath(name, aspect)));
  const isTemplate = name.endsWith("/*");
  const [definition, usage, why, page, instanceList] = await Promise.all([...aspects, readOverview(name), isTemplate && instances(name)]);
  const [row] = page.resources;
  const panels = await history({ totals: row, resources: page.resources }, name);
  const state = row?.at_full_speed ? "limited" : why.state;
  const paragraphs = why.sentences.map((text) => el("p", {}, sentence(text)));
  return [
    el(
      "div",
      { class: "heading", key: `heading ${name}` },
      el("a", { href: addressOf("") }, "← All resources"),
      el("h1", {}, breakable(name), " ", badge(state, why.failing)),
      definition.description && el("p", {}, definition.description),
      definition.template && el("p", {}, "Template: ", link(definition.template)),
    ),
    el(
      "section",
      { class: `why ${why.failing ? "stopped" : state}`, key: "why", "aria-label": "Status" },
      paragraphs.slice(0, why.leading),
      paragraphs.length > why.leading && el("details", { key: "details" }, el("summary", {}, "Details"), paragraphs.slice(why.leading)),
      el("div", { class: "actions" }, button("pause", name, "Pause …"), button("resume", name, "Resume …"), resetButtons(name, definition, usage)),
    ),
    row && callTiles(row),
    el("section", { key: "limits" }, el("h2", {}, isTemplate ? "Limits of a new instance" : "Limits"), el("div", { class: "limits" }, usage.limits.map((figures) => limitCard(definition.limits.find((of) => of.name === figures.limit), figures, givenUp(usage, figures.limit))))),
    definition.template ? el("p", { class: "none", key: "history" }, "The history sums all instances. See ", link(definition.template), ".") : panels,
    !isTemplate && backlogTables(page, link),
    usage.held.length > 0 && slots(name, definition, usage),
    usage.consumers.length > 0 && consumers(usage.consumers),
    usage.budgets.length > 0 && budgets(usage),
    !isTemplate && vendor(usage),
    definition.keys.length > 0 && keys(name, definition),
    instanceList,
  ];
}

/** The resource's part of the overview, so that both pages show the same figures. */
async function readOverview(name) {
  const { resources, imports, backlogs } = await read(`/v1/overview?${new URLSearchParams({ prefix: name, page_size: 200 })}`);
  return {
    resources: resources.filter((row) => row.name === name),
    imports: imports.filter((row) => row.resource === name),
    backlogs: backlogs.filter((row) => row.resource === name),
  };
}

function slots(name, definition, { held, limits }) {
  const rows = held
    .toSorted((a, b) => b.held_for_seconds - a.held_for_seconds)
    .map((slot) => ({
      key: `${slot.limit} ${slot.scope_value} ${slot.index}`,
      text: [slot.consumer, slot.operation, slot.limit, slot.scope_value, slot.permit_id].join("\n"),
      cells: () => [
        slot.consumer || "(no name)",
        slot.operation || "–",
        time(slot.held_for_seconds),
        lease(slot),
        slot.scope_value ? `${slot.limit} of ${slot.scope_value}` : slot.limit,
        slot.permit_id ? el("code", {}, slot.permit_id) : "(of another team)",
        Boolean(slot.permit_id) && slot.lease_left_seconds > 0 && button("release", name, "Release …", slot.permit_id),
      ],
    }));
  const withSlots = limits.filter(({ limit }) => definition.limits.some((of) => of.name === limit && of.concurrency));
  const counted = withSlots.flatMap(({ counters }) => counters).reduce((sum, { used }) => sum + used, 0);
  const isCut = counted > held.length || held.length >= SLOTS_MAX;
  const caption = `Held slots: ${isCut ? `at least ${number(Math.max(counted, held.length))}` : number(held.length)}`;
  const note = isCut && `The node lists only the first ${number(held.length)}.`;
  return pagedTable("slots", caption, ["Holder", "Operation", "Held for", "Lease left", "Limit", "Permit", "Actions"], rows, note);
}

/** A call was given up if it got no response, its worker is silent, or its lease has expired. */
function isGivenUp(slot) {
  return typeof slot.free_in_seconds === "number";
}

/** The slots of a limit whose calls were given up. */
function givenUp({ held }, limit) {
  return held.filter((slot) => slot.limit === limit && isGivenUp(slot));
}

function resetButtons(name, { limits }, usage) {
  const blocked = limits.filter((limit) => !limit.shadow && givenUp(usage, limit.name).length > 0);
  return blocked.map((limit) => button("reset", name, `Reset ${limit.name} …`, limit.name));
}

function lease(slot) {
  if (isGivenUp(slot)) return `${slot.lease_expired ? "expired" : "unanswered"}, free in ${time(slot.free_in_seconds)}`;
  return slot.lease_left_seconds > 0 ? time(slot.lease_left_seconds) : "expired";
}

function consumers(all) {
  const rows = all.map((of) => ({
    key: of.consumer,
    text: of.consumer ?? "",
    cells: () => [
      of.consumer || "(no name)",
      ...[of.waiting_high, of.waiting_medium, of.waiting_low].map(number),
      of.waiting_high + of.waiting_medium + of.waiting_low > 0 ? time(of.oldest_wait_seconds) : "–",
      of.uses.map((use) => `${use.limit} ${number(use.used)}`).join(", ") || "–",
    ],
  }));
  const headings = ["Consumer", "Permit requests (high)", "Permit requests (medium)", "Permit requests (low)", "Oldest request", "Usage"];
  const note = all.length >= CONSUMERS_MAX && `The node lists only the ${number(CONSUMERS_MAX)} heaviest consumers.`;
  return pagedTable("consumers", "Consumers", headings, rows, note);
}

function budgets({ budgets: all, limits }) {
  const rows = all.flatMap((budget) =>
    (budget.uses.length ? budget.uses : [null]).map((use) => ({
      key: `${budget.budget} ${use?.limit} ${use?.scope_value}`,
      cells: [
        budget.budget,
        `${budget.open ? "open" : "closed"}${budget.changes_in_seconds === null ? "" : ` for ${time(budget.changes_in_seconds)}`}`,
        use ? [use.limit, use.scope_value].filter(Boolean).join(" of ") : "–",
        use ? [bar(use.used, use.ceiling, budget.budget, use.used >= use.ceiling), `${number(use.used)} / ${number(use.ceiling)}`] : "–",
        use ? number(usableReserve(use, limits)) : "–",
      ],
    })),
  );
  return table("Budgets", ["Budget", "State", "Limit", "Used", "Reserve left"], rows);
}

/** The unused part of a reserve, but at most what its limit has left. Other programs can spend a reserve. */
function usableReserve(use, limits) {
  const of = limits.find(({ limit: name }) => name === use.limit)?.counters.find(({ scope_value: value }) => value === use.scope_value);
  if (!of) return use.reserve_left;
  return of.held_for_seconds > 0 ? 0 : Math.min(use.reserve_left, Math.max(0, of.available));
}

/** Circuits, paces, refused calls, and what the vendor said last about its limits. */
function vendor({ conditions, refused_calls: refused, tightened }) {
  const of = (key) => (key ? `${key}: ` : "");
  const facts = [
    ...conditions.flatMap(({ key, circuit, pace }) => [
      circuit && `${of(key)}circuit ${circuit.state.replaceAll("_", "-")}, ${number(circuit.failures)} of the last ${number(circuit.calls)} calls failed`,
      pace && `${of(key)}${paced(pace)}`,
    ]),
    ...refused.map(({ calls, pause, pace }) => `calls with ${labels(calls)}: ${pause ? paused(pause) : paced(pace)}`),
    ...tightened.map((limit) => {
      const told = limit.told ? `the vendor reported a limit of ${number(limit.told)}, ${time(limit.told_ago_seconds)} ago; ` : "";
      return `${limit.limit}: ${told}enforcing ${number(limit.amount)} of the configured ${number(limit.defined)}`;
    }),
  ].filter(Boolean);
  const items = facts.length ? facts : ["No circuit is open, and nothing is paced."];
  return el("section", { key: "vendor" }, el("h2", {}, "Vendor"), el("ul", { class: "facts" }, items.map((fact) => el("li", {}, fact))));
}

function paced(pace) {
  const accepted = pace.accepted_per_second ? ` (the vendor accepts an estimated ${pace.accepted_per_second.toFixed(1)})` : "";
  return `paced at ${pace.per_second.toFixed(1)} of ${pace.full_per_second.toFixed(1)} per second${accepted}, back to the full rate in ${time(pace.full_in_seconds)}`;
}

function labels(calls) {
  const names = ["operation", "consumer", "subject", "key"].filter((name) => calls[name]);
  return names.map((name) => `${name} ${calls[name]}`).join(" and ");
}

function keys(name, { keys: all, key_statuses: statuses }) {
  const rows = all.map((key) => {
    const status = statuses.find((of) => of.key === key);
    const state = [status?.state ?? "active", status?.pause && paused(status.pause)].filter(Boolean).join(", ");
    const buttons = [button("key", name, "Change …", key), button("pause", name, "Pause …", key), button("resume", name, "Resume …", key)];
    return { key, cells: [key, state, buttons.some(Boolean) && el("div", { class: "actions" }, buttons)] };
  });
  return table("Keys", ["Key", "State", "Actions"], rows);
}
