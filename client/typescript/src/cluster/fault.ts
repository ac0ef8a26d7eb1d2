// The one table from what a node or the network says to what this client does about it.
import { isObject } from "../check.js";
import {
  Conflict,
  InvalidRequest,
  NotFound,
  OutcomeUnknown,
  TollgateError,
  Unavailable,
  type Violation,
} from "../errors.js";
import { type CallError, fromDuration } from "../wire.js";

/** An error in the form of Connect's protocol. */
export interface ConnectError {
  code?: string;
  message?: string;
  details?: { type?: string; debug?: Record<string, unknown> }[];
}

/**
 * What to do about a failed try. `unsent`: nothing was changed, and another try may succeed. `unknown`: it may have taken effect, so only
 * what is safe to repeat is tried again. `final`: another try would end in the same way. `misconfigured`: nothing was changed, and this address
 * will never answer; another node's may.
 */
export type Verdict = "unsent" | "unknown" | "final" | "misconfigured";

/** The error class of each of Connect's codes. */
const KINDS: Record<string, typeof TollgateError> = {
  invalid_argument: InvalidRequest,
  out_of_range: InvalidRequest,
  not_found: NotFound,
  failed_precondition: Conflict,
  already_exists: Conflict,
  aborted: Conflict,
};

/** Connect's names of gRPC's codes, as far as they have a class. */
const CODES: Record<number, string> = {
  3: "invalid_argument",
  5: "not_found",
  6: "already_exists",
  9: "failed_precondition",
  10: "aborted",
  11: "out_of_range",
};

/** Codes of errors that come before anything is sent. */
const NOT_CONNECTED = new Set([
  "ECONNREFUSED",
  "ENOTFOUND",
  "EAI_AGAIN",
  "EHOSTUNREACH",
  "ENETUNREACH",
  "UND_ERR_CONNECT_TIMEOUT",
  "ConnectionRefused",
  "FailedToOpenSocket",
]);

/** Codes of connections that never come about, whenever they are tried, and what to do. */
const CURES: [RegExp, string][] = [
  [
    /^(ERR_SSL_|EPROTO)/,
    "it does not speak TLS as this client does: if the nodes have no TLS, begin their addresses in TOLLGATE_NODES with http:// and unset TOLLGATE_CA",
  ],
  [/^CERT_HAS_EXPIRED$/, "its certificate has expired: renew it"],
  [
    /^ERR_TLS_CERT_ALTNAME_INVALID$/,
    "its certificate is for other names: give one of those in TOLLGATE_NODES, or name this one in the certificate",
  ],
  [
    /^(DEPTH_ZERO_SELF_SIGNED_CERT|SELF_SIGNED_CERT_IN_CHAIN|UNABLE_TO_\w+|CERT_\w+)$/,
    "its certificate is not signed by a trusted authority: set TOLLGATE_CA to the file with the nodes' authorities, and NODE_EXTRA_CA_CERTS as well where Node is older than 20.16",
  ],
  [
    /^HPE_/,
    "it does not answer in HTTP: check the port in TOLLGATE_NODES; if the nodes have TLS, set TOLLGATE_CA or begin their addresses with https://",
  ],
];

/** Why a `fetch` failed, as the system has it, such as `ECONNRESET`. */
export function systemCode(error: unknown): string | undefined {
  for (let cause = error, depth = 0; isObject(cause) && depth < 5; depth++) {
    const { code } = cause as { code?: unknown };
    if (typeof code === "string") return code;
    cause = (cause as { cause?: unknown }).cause;
  }
  return undefined;
}

const cureOf = (code: string): string | undefined => CURES.find(([codes]) => codes.test(code))?.[1];

/** Whether no connection could be made, so that nothing was sent there. */
export function isNotConnected(error: unknown): boolean {
  const code = systemCode(error) ?? "";
  // Node's words for a server that hangs up during the handshake.
  if (code === "ECONNRESET" && /before secure TLS connection/.test(String(error))) return true;
  return NOT_CONNECTED.has(code) || (cureOf(code) !== undefined && !code.startsWith("HPE_"));
}

/** What a node says of an error. */
interface Said {
  reason?: string;
  retryAfter?: number | undefined;
  violations?: Violation[] | undefined;
  code?: string | undefined;
}

/** A failed try. */
export class Fault {
  readonly verdict: Verdict;
  /** Empty: no node said it, but what lies between. */
  readonly reason: string;
  readonly retryAfter: number | undefined;
  readonly message: string;
  readonly #said: Said;

  private constructor(verdict: Verdict, message: string, said: Said = {}) {
    this.verdict = verdict;
    this.reason = said.reason ?? "";
    this.retryAfter = said.retryAfter;
    this.message = message;
    this.#said = said;
  }

  /** What a node answered. */
  static ofNode(url: string, status: number, error: ConnectError): Fault {
    const debug = (type: string) => error.details?.find((detail) => detail.type === `google.rpc.${type}`)?.debug;
    const reason = String(debug("ErrorInfo")?.reason ?? "");
    const retryAfter = fromDuration(debug("RetryInfo")?.retryDelay as string | undefined);
    const violations = debug("BadRequest")?.fieldViolations as Violation[] | undefined;
    const named = violations?.map(({ field, description }) => `${field}: ${description}`).join("; ");
    const said = named || error.message || `status ${status}`;
    const verdict = verdictOf(status, reason, error.code !== undefined);
    if (verdict === "misconfigured") return Fault.ofStranger(url, `it answers with status ${status}: ${said}`);
    const message = `${said}${reason ? hintTo(reason) : ` (${url}; see TOLLGATE_NODES, and TOLLGATE_CA for TLS)`}`;
    return new Fault(verdict, message, { reason, retryAfter, violations, code: error.code });
  }

  /** What a node answered to one call of a stream. */
  static ofCall({ code = 0, message = "", reason = "", field, retryAfter }: CallError): Fault {
    const description = message.startsWith(`${field}: `) ? message.slice(`${field}: `.length) : message;
    const violations = field ? [{ field, description }] : undefined;
    const said = { reason, retryAfter: fromDuration(retryAfter), violations, code: CODES[code] };
    return new Fault(verdictOf(0, reason, true), `${field ? `${field}: ` : ""}${description}${hintTo(reason)}`, said);
  }

  /** Something else than a node answered. */
  static ofStranger(url: string, why: string): Fault {
    return new Fault("misconfigured", `${url} is no node of Tollgate: ${why}; check the port in TOLLGATE_NODES`);
  }

  /** What kept this client from hearing a node. */
  static ofNetwork(url: string, error: unknown): Fault {
    const code = systemCode(error);
    const why = code ?? (error instanceof Error ? error.message : String(error));
    const cure = cureOf(code ?? "");
    if (cure) return new Fault("misconfigured", `${url}: ${cure} (${why})`);
    return new Fault(isNotConnected(error) ? "unsent" : "unknown", `${url}: ${why}`);
  }

  /** A stream has ended, or its time is over, before it answered a call. */
  static ofStream(why: string, isUnsent: boolean): Fault {
    return new Fault(isUnsent ? "unsent" : "unknown", why);
  }

  /** Whether there is no sign of anybody who could decide. */
  get isSilence(): boolean {
    return this.reason === "" || this.reason === "NO_LEADER";
  }

  /**
   * The error for the caller when this is the end. `certain`: no try so far can have taken effect. `isStrange`: no node has ever answered this client.
   */
  toError(certain: boolean, { requestId, isStrange }: { requestId?: string; isStrange?: boolean } = {}): TollgateError {
    const { retryAfter } = this;
    if (this.verdict === "final") {
      const isTemporary = this.reason.startsWith("TOO_MANY_");
      const { code = "", violations = [] } = this.#said;
      const Kind = KINDS[code] ?? TollgateError;
      return new Kind(this.reason, this.message, { violations, retryAfter, isTemporary });
    }
    const hint = isStrange && this.verdict !== "misconfigured" ? "; are the addresses in TOLLGATE_NODES right?" : "";
    if (certain) {
      const isTemporary = this.verdict !== "misconfigured";
      const advice = isTemporary && !isStrange ? "; try again later" : "";
      const message = `no node can answer, and nothing was changed${advice}: ${this.message}${hint}`;
      return new Unavailable(this.reason || "UNREACHABLE", message, { retryAfter, isTemporary });
    }
    const remedy = requestId ? `; ask again with requestId ${requestId}` : "";
    const message = `it may have taken effect, as the answer was lost: ${this.message}${hint}${remedy}`;
    return new OutcomeUnknown("OUTCOME_UNKNOWN", message, { requestId, isTemporary: true });
  }
}

/** Where a token comes from. */
const hintTo = (reason: string): string =>
  reason === "UNAUTHENTICATED" ? " (see TOLLGATE_TOKEN and TOLLGATE_TOKEN_FILE)" : "";

function verdictOf(status: number, reason: string, isOfConnect: boolean): Verdict {
  switch (reason) {
    case "NO_LEADER":
    case "SHUTTING_DOWN":
    case "STORAGE_FULL":
    case "OVERLOADED":
    case "QUEUE_FULL":
      return "unsent";
    case "OUTCOME_UNKNOWN":
      return "unknown";
    case "":
      // A proxy, the HTTP library of the node, or another service.
      if (status >= 500 || status === 408 || status === 429) return "unknown";
      return isOfConnect ? "final" : "misconfigured";
    default:
      return "final";
  }
}
