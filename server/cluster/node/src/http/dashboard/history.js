// What happened during the last hour, day or week, in panels. Each has its figures as a table, too.

import { choice } from "./address.js";
import { readRecent } from "./api.js";
import { breakable, el, number, svg, time } from "./elements.js";

/** The shortest step is 30 s long: to read the history with every refresh would show nothing new. */
const EVERY_MS = 10_000;

/** So many series have a colour; the rest is summed. */
const COLOURS = 4;

/** The history names this many consumers of a resource, and the legend and the table list them all. */
const CONSUMERS = 12;

/** A history that is mostly empty is cut to its last steps, but to no fewer than these. */
const STEPS_MIN = 12;

/** Rows of each table. */
const ROWS = 12;

const DATE = { weekday: "short", day: "numeric", month: "short" };

const PERIODS = { hour: "Last hour", day: "Last day", week: "Last week" };
const ERRORS = { throttled: "throttled by the vendor", client_errors: "client errors", server_errors: "server errors", timeouts: "timeouts" };
const GIVEN_UP = { unanswered: "unanswered", expired_leases: "expired leases" };

/** The overview counts the failed calls of this many seconds. */
const FAILED_WITHIN_SECONDS = 300;

/** Names the sum of the series that are not shown on their own. No resource can have this name. */
const OTHERS = "(others)";

let period = "hour";
let failedBefore = 0;

/** The panels: of one resource, or of all. `page` has the figures of the overview that are shown beside them. */
export async function history(page, name = "") {
  period = Object.hasOwn(PERIODS, choice("period")) ? choice("period") : "hour";
  const path = `/v1/history?period=${period}${name && `&name=${encodeURIComponent(name)}`}`;
  const failed = page.totals?.failed_calls ?? 0;
  // The chart of errors must not be older than the count of failed calls.
  const maxAgeMs = failed > failedBefore ? 0 : EVERY_MS;
  failedBefore = failed;
  const answer = await readRecent(path, maxAgeMs).catch((error) => error);
  const buttons = Object.entries(PERIODS).map(([id, title]) => el("button", { key: id, "data-period": id, "data-choice": "period", value: id, "aria-pressed": String(period === id) }, title));
  return el(
    "section",
    { key: `history ${name}`, class: "over-time", "aria-label": "History" },
    el("div", { class: "periods", role: "group", "aria-label": "Period" }, buttons),
    answer.is_counted_under_others && el("p", { class: "hint", key: "others" }, underOthers(answer)),
    answer instanceof Error ? el("p", { class: "none" }, `Could not load the history: ${answer.message}`) : draw(answer, name, page),
  );
}

/** Why the charts of a resource may lack calls. */
function underOthers({ resources }) {
  if (resources.length > 0) return "Any calls from before this resource was among the busiest are counted under “others”.";
  return "This resource is not among the busiest, so any calls of this period are counted under “others”.";
}

function draw(whole, name, page) {
  const all = [...withCurrentQueues(whole, page.resources), ...(whole.others ? [{ ...whole.others, name: OTHERS }] : [])];
  const answer = fitted(whole, all);
  const of = (field) => all.map((resource) => ({ name: resource.name, values: resource[field] }));
  const byResource = colours(of("calls"), Object.keys(ERRORS).flatMap(of), of("waiting"), Object.keys(GIVEN_UP).flatMap(of));
  // A resource's page has a series for each kind, and the first page for each resource.
  const panelOfKinds = (title, kinds, note) => {
    const series = Object.entries(kinds).flatMap(([field, kind]) => of(field).map(({ name: of, values }) => ({ name: name ? kind : of, values })));
    return panel(title, answer, merged(series), name ? Object.values(kinds) : byResource, { palette: name ? "other" : "colour", note });
  };
  const hasGivenUp = Object.keys(GIVEN_UP).flatMap(of).some(({ values }) => values.length > 0);
  const uncharted = unchartedFailures(all, page, answer.step);
  const errorsNote = uncharted > 0 && `Not charted: ${number(uncharted)} of the failed calls. The chart lacks calls that fail inside a proxy.`;
  return el(
    "div",
    { class: "panels" },
    panel("Calls", answer, of("calls"), byResource),
    panelOfKinds("Vendor errors", ERRORS, errorsNote),
    hasGivenUp && panelOfKinds("Given up", GIVEN_UP, "Unanswered calls, and leases that ended without a release."),
    panel("Waiting calls", answer, of("waiting"), byResource, { total: Math.max }),
    panel("Quota used by", answer, consumers(all), colours(consumers(all)), { palette: "other", listed: CONSUMERS, note: "The cost of calls through Tollgate, without tokens or outside use." }),
  );
}

/** The history samples the queues, so its last step can miss requests that wait now. */
function withCurrentQueues({ resources, steps }, rows) {
  return resources.map((resource) => {
    const queued = rows.find((row) => row.name === resource.name)?.waiting_calls.count;
    if (!queued) return resource;
    const waiting = resource.waiting.length ? resource.waiting : new Array(steps).fill(0);
    return { ...resource, waiting: waiting.with(-1, Math.max(queued, waiting.at(-1))) };
  });
}

/** How many of the overview's failed calls the history lacks, at least. */
function unchartedFailures(all, { totals, resources: rows }, step) {
  const steps = Math.ceil(FAILED_WITHIN_SECONDS / step) + 1;
  let charted = 0;
  for (const resource of all) {
    const errors = sum(Object.keys(ERRORS).flatMap((field) => resource[field].slice(-steps)));
    // The errors of one resource do not account for the failed calls of another.
    charted += Math.min(errors, rows.find((row) => row.name === resource.name)?.failed_calls ?? errors);
  }
  return (totals?.failed_calls ?? 0) - charted;
}

/** The range of the charts: from the first step with data, in whole rows of their tables. */
function fitted({ begins_at: beginsAt, step_seconds: step, steps }, resources) {
  const series = resources.flatMap((resource) => [resource.calls, resource.waiting, ...Object.keys({ ...ERRORS, ...GIVEN_UP }).map((field) => resource[field])]);
  const first = Math.min(steps, ...series.filter((values) => values.some(Boolean)).map((values) => values.findIndex(Boolean)));
  const shown = Math.min(steps, Math.max(STEPS_MIN, ROWS * Math.ceil((steps - first) / ROWS)));
  return { begins: Date.parse(beginsAt) + (steps - shown) * step * 1000, step, steps: shown };
}

/** The names that get a colour, in the order of the colours: those with the largest shares of these charts. */
function colours(...charts) {
  const shares = charts.flatMap((series) => {
    const all = sum(series.map(({ values }) => sum(values)));
    return series.filter(({ name, values }) => name !== OTHERS && values.length > 0).map(({ name, values }) => ({ name, values: [sum(values) / all] }));
  });
  return merged(shares).sort((a, b) => b.values[0] - a.values[0]).slice(0, COLOURS).map(({ name }) => name).sort();
}

/** One series for each name. */
function merged(series) {
  const sums = new Map();
  for (const { name, values } of series) sums.set(name, plus(sums.get(name) ?? [], values));
  return [...sums].map(([name, values]) => ({ name, values }));
}

/** What each consumer used of all resources. */
function consumers(resources) {
  const named = resources.flatMap((resource) => resource.consumers).map(({ consumer, cost }) => ({ name: consumer || "(no name)", values: cost }));
  return merged([...named, ...resources.map((resource) => ({ name: OTHERS, values: resource.other_consumers }))]);
}

const plus = (one, other) => (one.length ? one.map((value, place) => value + (other[place] ?? 0)) : other);
const sum = (values) => values.reduce((total, value) => total + value, 0);

/** The series that have a colour or are among the `listed` heaviest, the heaviest first, and then the sum of the others. */
function coloured(series, names, palette, total, listed) {
  const some = series.filter(({ values }) => values.length > 0);
  const ranked = some.filter(({ name }) => name !== OTHERS).sort((a, b) => total(...b.values) - total(...a.values));
  const named = ranked.filter(({ name }, place) => names.includes(name) || place < listed);
  const shown = named.map((of) => ({ ...of, colour: names.includes(of.name) ? `${palette}-${names.indexOf(of.name)}` : "rest" }));
  const others = some.filter((of) => !named.includes(of)).map(({ values }) => values).reduce(plus, []);
  return others.length ? [...shown, { name: OTHERS, values: others, colour: "rest" }] : shown;
}

/** `total` says what several steps come to: their sum, or the most of them. */
function panel(title, { begins, step, steps }, all, names, { total = (...values) => sum(values), palette = "colour", listed = 0, note = false } = {}) {
  const series = coloured(all, names, palette, total, listed).map((of) => ({ ...of, values: of.values.slice(-steps) }));
  const heights = Array.from({ length: steps }, (_, place) => sum(series.map(({ values }) => values[place])));
  const most = Math.max(...heights);
  const at = (place) => clock(new Date(begins + place * step * 1000), step);
  const spans = period === "week" ? days(begins, step, steps) : equalSpans(steps, at);
  const legend = series.map(({ name, values, colour }) => el("li", { key: name, class: colour }, el("span", {}, name), el("strong", {}, number(total(...values)))));
  return el(
    "figure",
    { key: title, class: "panel" },
    el("figcaption", {}, title, el("small", {}, most > 0 ? `up to ${number(most)} ${total === Math.max ? "at a time" : `in ${time(step)}`}` : !note && "none")),
    bars(series, most, steps, `${title}: ${series.map(({ name, values }) => `${name} ${number(total(...values))}`).join(", ") || "none"}`),
    el("div", { class: "axis", "aria-hidden": "true" }, el("span", {}, at(0)), el("span", {}, at(steps / 2)), el("span", {}, "now")),
    series.length > 0 && el("p", { class: "hint period" }, `${total === Math.max ? "peak" : "total"} since ${clock(new Date(begins), step, { timeZoneName: "short" })}`),
    el("ul", { class: "legend", key: "legend" }, legend),
    note && el("p", { class: "hint note", key: "note" }, note),
    series.length > 0 && el("details", { key: "table" }, el("summary", {}, period === "week" ? "Show by day" : "Show as a table", el("span", { class: "unseen" }, `: ${title}`)), period === "week" && el("p", { class: "hint" }, `Local days, approximate: the history has steps of ${time(step)}. The first day and today are incomplete.`), rows(title, series, spans, total)),
  );
}

/** Stacked bars, one path for each series. */
function bars(series, most, steps, label) {
  const bases = new Array(steps).fill(100);
  const paths = series.map(({ values, colour }) => {
    const pieces = values.map((value, place) => {
      const height = (100 * value) / most;
      bases[place] -= height;
      return value ? `M${place} ${bases[place].toFixed(2)}h.85v${height.toFixed(2)}h-.85z` : "";
    });
    return svg("path", { class: colour, d: pieces.join("") });
  });
  return svg("svg", { class: "bars", viewBox: `0 0 ${steps} 100`, preserveAspectRatio: "none", role: "img", "aria-label": label }, paths);
}

function equalSpans(steps, at) {
  const each = steps / ROWS;
  return Array.from({ length: ROWS }, (_, place) => ({ label: at(place * each), from: place * each, to: (place + 1) * each }));
}

/** The steps of each local day. A step belongs to the day of its middle, and the last step to the day of its start. */
function days(begins, step, steps) {
  const spans = [];
  for (let place = 0; place < steps; place++) {
    const moment = new Date(begins + (place + (place + 1 < steps ? 0.5 : 0)) * step * 1000);
    const label = moment.toLocaleDateString("en-GB", DATE);
    if (spans.at(-1)?.label !== label) spans.push({ label, from: place });
    spans.at(-1).to = place + 1;
  }
  return spans;
}

function rows(title, series, spans, total) {
  const row = ({ label, from, to }) => [label, ...series.map(({ values }) => number(total(...values.slice(from, to))))];
  const cells = (span) => row(span).map((cell, column) => el(column ? "td" : "th", column ? { "data-heading": series[column - 1].name } : { scope: "row" }, cell));
  return el(
    "table",
    { "aria-label": title },
    el("thead", {}, el("tr", {}, [period === "week" ? "Day" : "From", ...series.map(({ name }) => name)].map((heading) => el("th", { scope: "col" }, breakable(heading))))),
    el("tbody", {}, spans.map((span) => el("tr", {}, cells(span)))),
  );
}

/** The time of day. A day and a week begin and end at the same time of day, so their times have a date. */
function clock(date, step, options = {}) {
  return date.toLocaleTimeString("en-GB", { hour: "2-digit", minute: "2-digit", ...(step > 60 && DATE), ...options });
}
