// @ts-check
// The user's choices are stored in the address, such as `#/resource/crm?period=week`, so that they survive a reload and
// the Back button, and can be shared. The tab also remembers how far each address was scrolled, and where its focus was.

/** The address whose scroll position the page has. It is null while the page is empty or shows an error. @type {string | null} */
let shown = null;

// The browser would restore the position before the content has arrived.
history.scrollRestoration = "manual";

/** The name of the resource in the address. It is empty on the first page. */
export function resourceName() {
  const match = /^#\/resource\/([^?]+)/.exec(location.hash);
  try {
    return match ? decodeURIComponent(match[1]) : "";
  } catch {
    return "";
  }
}

/**
 * A choice in the address, or an empty string.
 * @param {string} name
 */
export function choice(name) {
  return choices().get(name) ?? "";
}

/**
 * Changes choices without adding to the browser's history. An empty value removes a choice.
 * @param {Record<string, string>} changes
 */
export function choose(changes) {
  history.replaceState(history.state, "", address(resourceName(), choices(), changes));
  if (shown !== null) shown = location.hash;
}

/**
 * The address of a resource's page, or of the first page, with the user's last choices. The period applies to all pages.
 * @param {string} name
 */
export function addressOf(name) {
  const left = new URLSearchParams(sessionStorage.getItem(`choices ${name}`) ?? "");
  return address(name, left, { period: choice("period") });
}

/** Remembers the scroll position and the focus. Call it before the content goes away. */
export function savePosition() {
  if (shown === null) return;
  sessionStorage.setItem(`position ${withoutPeriod(shown)}`, JSON.stringify([scrollY, list()?.scrollTop ?? 0, pathTo(document.activeElement)]));
  shown = null;
}

/** Call it whenever the content has arrived. It scrolls only the first time. */
export function restorePosition() {
  sessionStorage.setItem(`choices ${resourceName()}`, choices().toString());
  if (shown !== null) return;
  shown = location.hash;
  // A link opens a resource at its top, where its status is.
  const returns = history.state === "visited" || resourceName() === "";
  history.replaceState("visited", "");
  const [ofPage, ofList, focused] = JSON.parse((returns && sessionStorage.getItem(`position ${withoutPeriod(shown)}`)) || "[0, 0]");
  scrollTo(0, ofPage);
  list()?.scrollTo(0, ofList);
  if (focused && document.activeElement?.matches("body, #page, #token")) restoreFocus(focused);
}

/**
 * A selector that finds an element of the page again, even if rows have moved. It is null for an element outside the page.
 * @param {Element | null} element
 * @returns {string | null}
 */
function pathTo(element) {
  if (!element?.parentElement) return null;
  if (element.id === "page") return "#page";
  const key = element.getAttribute("data-key");
  const kind = `${element.localName}:not([data-key])`;
  const place = [...element.parentElement.querySelectorAll(`:scope > ${kind}`)].indexOf(element) + 1;
  const parent = pathTo(element.parentElement);
  return parent && `${parent} > ${key === null ? `:nth-child(${place} of ${kind})` : `[data-key="${CSS.escape(key)}"]`}`;
}

/** @param {string} path */
function restoreFocus(path) {
  const element = document.querySelector(path);
  if (element instanceof HTMLElement) element.focus({ preventScroll: true });
  if (element instanceof HTMLInputElement) element.setSelectionRange(element.value.length, element.value.length);
}

/** The list of resources, which scrolls on its own. */
function list() {
  return document.querySelector(".resources");
}

function choices(hash = location.hash) {
  return new URLSearchParams(/\?.*/.exec(hash)?.[0]);
}

/** @param {string} hash */
function withoutPeriod(hash) {
  const others = choices(hash);
  others.delete("period");
  return `${hash.split("?")[0] || "#/"}?${others}`;
}

/**
 * @param {string} name
 * @param {URLSearchParams} before
 * @param {Record<string, string>} changes
 */
function address(name, before, changes) {
  const all = Object.entries({ ...Object.fromEntries(before), ...changes });
  const query = new URLSearchParams(all.filter(([, value]) => value)).toString();
  return `#/${name && `resource/${encodeURIComponent(name)}`}${query && `?${query}`}`;
}
