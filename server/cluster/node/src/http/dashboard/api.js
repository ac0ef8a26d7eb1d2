// What the page asks its node. It uses the routes that everybody uses: /v1 to read, and Connect's JSON to change something.

const TOKEN = "tollgate-token";

/** Longer than a node waits for a leader. After that, the page shows the error instead of old figures. */
export const READ_WITHIN_MS = 5_000;

const CHANGE_WITHIN_MS = 10_000;

/** An answer that is an error, with the sentence that says what to do. */
export class Refused extends Error {
  constructor(status, message, reason) {
    super(message);
    this.hasNoLeader = reason === "NO_LEADER";
    this.needsToken = status === 401;
    this.isNotAllowed = status === 401 || status === 403;
    this.isGone = status === 404;
  }
}

/** Recent answers, by what was asked. */
const recent = new Map();

/** The token lives as long as this tab. */
export function useToken(token) {
  sessionStorage.setItem(TOKEN, token);
  recent.clear();
}

export function hasToken() {
  return Boolean(sessionStorage.getItem(TOKEN));
}

export function read(path) {
  return ask(path, { method: "GET", signal: AbortSignal.timeout(READ_WITHIN_MS) });
}

/** Like `read`, but reuses an answer of the last `maxAgeMs`. */
export function readRecent(path, maxAgeMs) {
  return reuse(path, maxAgeMs, () => read(path));
}

/** What the token allows. That never changes. */
export function checkToken() {
  return reuse("token", Infinity, () => post("TokenService/CheckToken", { secret: sessionStorage.getItem(TOKEN) }, READ_WITHIN_MS));
}

/** Calls a method that changes something, such as `ResourceService/PauseResource`. */
export function call(method, request = {}) {
  return post(method, request, CHANGE_WITHIN_MS).finally(() => recent.clear());
}

function post(method, request, withinMs) {
  const headers = { "content-type": "application/json" };
  return ask(`/tollgate.v1.${method}`, { method: "POST", headers, body: JSON.stringify(request), signal: AbortSignal.timeout(withinMs) });
}

/** An error is never reused, because its cause may be gone. */
function reuse(key, maxAgeMs, load) {
  const now = performance.now();
  for (const [other, { at, keptMs }] of recent) {
    if (now - at >= (other === key ? maxAgeMs : keptMs)) recent.delete(other);
  }
  if (!recent.has(key)) {
    const answer = load();
    recent.set(key, { at: now, keptMs: maxAgeMs, answer });
    answer.catch(() => recent.delete(key));
  }
  return recent.get(key).answer;
}

/** The address of a resource. Each part of its name is escaped, so that no name becomes another address. */
export function resourcePath(name, aspect = "") {
  return `/v1/resources/${encodeURIComponent(name)}${aspect}`;
}

async function ask(path, options) {
  const token = sessionStorage.getItem(TOKEN);
  if (/[^ -~]/.test(token ?? "")) throw new Refused(401, "it contains invalid characters");
  const headers = { ...options.headers, ...(token && { authorization: `Bearer ${token}` }) };
  const response = await fetch(path, { ...options, headers }).catch(() => {
    throw new Error("this node is not responding");
  });
  const answer = await response.json().catch(() => null);
  if (!response.ok || !answer) {
    const message = answer?.error?.message ?? answer?.message ?? `the node responded with status ${response.status}`;
    throw new Refused(response.status, message, answer?.error?.reason);
  }
  return answer;
}
