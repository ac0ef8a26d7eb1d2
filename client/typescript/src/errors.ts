// What can go wrong. Programs go by `reason`; the message says what to do.

/** One field that is wrong. */
export interface Violation {
  /** Its path, such as `amounts["input_tokens"]`. */
  field: string;
  /** What is wrong, and what is allowed. */
  description: string;
}

/** What else is known of an error. */
export interface ErrorDetails {
  retryAfter?: number;
  requestId?: string;
  violations?: Violation[];
  isTemporary?: boolean;
  cause?: unknown;
}

/** Every error that this client makes itself. What a call to a vendor throws, it hands on as it is. */
export class TollgateError extends Error {
  override name = "TollgateError";
  /**
   * What the cluster calls it, such as `RESOURCE_NOT_FOUND` or `OVERLOADED`: the `.proto` files list them. Of this client's own:
   * `LEASE_LOST`, `TOO_LATE`, `TIMED_OUT`, `UNREACHABLE`.
   */
  readonly reason: string;
  /** The same may succeed later without anything being corrected. */
  readonly isTemporary: boolean;
  /** Milliseconds after which to try again, if somebody said so. */
  readonly retryAfter: number | undefined;
  /** With `OUTCOME_UNKNOWN`: ask again with this `requestId` to learn the outcome without spending twice. */
  readonly requestId: string | undefined;
  /** With `INVALID_FIELD`: which fields, and what is allowed there. */
  readonly violations: Violation[];

  constructor(reason: string, message: string, details: ErrorDetails = {}) {
    super(message, details.cause === undefined ? undefined : { cause: details.cause });
    this.reason = reason;
    this.isTemporary = details.isTemporary ?? false;
    this.retryAfter = details.retryAfter;
    this.requestId = details.requestId;
    this.violations = details.violations ?? [];
  }
}

/** The request is wrong, and nothing was changed: correct the fields that `violations` names. */
export class InvalidRequest extends TollgateError {
  override name = "InvalidRequest";
}

/** There is no such resource or permit. */
export class NotFound extends TollgateError {
  override name = "NotFound";
}

/** What there is stands in the way, such as a permit that has ended: look again, then decide. */
export class Conflict extends TollgateError {
  override name = "Conflict";
}

/** No node can answer now, and nothing was changed: try again later. */
export class Unavailable extends TollgateError {
  override name = "Unavailable";
}

/** The answer was lost, and the request may have taken effect: ask again with `requestId`. */
export class OutcomeUnknown extends TollgateError {
  override name = "OutcomeUnknown";
}

/** The slot may be somebody else's: stop the call, and ask for a new permit. */
export class LeaseLost extends TollgateError {
  override name = "LeaseLost";
}

/** The vendor took longer than `timeout`, and may have carried the call out. */
export class TimedOut extends TollgateError {
  override name = "TimedOut";
}

/** Another worker has made the call, which must not be made twice, and its outcome is unknown. */
export class MadeBefore extends TollgateError {
  override name = "MadeBefore";

  constructor(coalesceKey: string) {
    super("MADE_BEFORE", `another worker has called for ${coalesceKey}, and the outcome is unknown`);
  }
}

/** A limit that has no room. */
export interface ExhaustedLimit {
  limit: string;
  /** The key, consumer or subject that it counts for. */
  scopeValue: string;
  amount: number;
  available: number;
  requested: number;
}

/** The calls that have all of these labels. An empty label stands for any. */
export interface CallScope {
  key: string;
  operation: string;
  consumer: string;
  subject: string;
}

/** There is no permit, and nothing was debited. `retryAfter` is when there will be room; without it, only an operator can end it. */
export class Denied extends TollgateError {
  override name = "Denied";
  /** The limit that holds the request up; empty when it is none. */
  readonly limit: string;
  /** Every limit that has no room. */
  readonly exhausted: ExhaustedLimit[];
  /** The resource that this is about. */
  readonly resource: string;
  /** The calls that are paused or paced, if the vendor refused only some. Other calls of the resource go on. */
  readonly calls: CallScope | undefined;
  /** How many requests of the same consumer and priority go first. `retryAfter` does not count them. */
  readonly waitingAhead: number;

  constructor(
    reason: string,
    message: string,
    denial: {
      retryAfter?: number;
      limit: string;
      exhausted: ExhaustedLimit[];
      resource: string;
      calls?: CallScope;
      waitingAhead?: number;
    },
  ) {
    super(reason, message, { retryAfter: denial.retryAfter, isTemporary: true });
    this.limit = denial.limit;
    this.exhausted = denial.exhausted;
    this.resource = denial.resource;
    this.calls = denial.calls;
    this.waitingAhead = denial.waitingAhead ?? 0;
  }
}

/** The vendor refused the call for a limit at every try, whatever its status was: it was not carried out. */
export class Limited extends TollgateError {
  override name = "Limited";
  /** What the call returned last, such as the vendor's response. */
  readonly response: unknown;
  /** How often the vendor was called. */
  readonly tries: number;

  constructor(response: unknown, status: number, tries: number, retryAfter?: number) {
    super(
      "LIMITED",
      `the vendor refused the call for a limit (status ${status}) in each of ${tries} tries: call later`,
      {
        isTemporary: true,
        retryAfter,
      },
    );
    this.response = response;
    this.tries = tries;
  }
}

/** Something that is wrong with what the caller gave. Nothing was sent. */
export function invalid(field: string, description: string): TollgateError {
  return new InvalidRequest("INVALID_FIELD", `${field}: ${description}`, { violations: [{ field, description }] });
}
