// What follows from failed tries of one call: the next try, or the error for the caller.
import { now } from "../clock.js";
import { Unavailable } from "../errors.js";
import type { Fault } from "./fault.js";

/**
 * How long one of several tries may take besides what it may wait for its turn. A node without a leader says so within 2 s. After each that
 * took longer the next has twice as long: it may be the whole cluster that is slow, or this program.
 */
const TRY_TIMEOUT = 3_000;
const TRY_TIMEOUT_MAX = 12_000;

/** No try is repeated with less time than this, or a tenth of all: its answer would come too late, and leave open what became of it. */
const ANSWER_MIN = 250;

/** Between tries: the first failover is quick, a long outage is not made worse. */
const PAUSE_MIN = 10;
const PAUSE_MAX = 500;

/** How long a client tries that has never heard a node: its address is probably wrong. */
const FIRST_CONTACT = 6_000;

const UNSENT =
  "this request was not sent before its deadline: the program is busy, or too many of its requests wait for a connection, as where HTTP/2 does not reach the nodes";

export class Tries {
  readonly askedAt = now();
  /** Tries that were made. */
  count = 0;
  /** No try so far can have taken effect. */
  isCertain = true;
  #endsAt: number;
  readonly #answerMin: number;
  #timeout = TRY_TIMEOUT;
  /** What a node said last. It tells more than that another one could not be reached. */
  #spoken: Fault | undefined;
  #last: Fault | undefined;
  #isExtended = false;
  readonly #misconfigured = new Set<string>();

  constructor(span: number) {
    this.#endsAt = this.askedAt + span;
    this.#answerMin = Math.min(ANSWER_MIN, span / 10);
  }

  get left(): number {
    return this.#endsAt - now();
  }

  /** Makes time for one more try after the deadline, once. Returns whether it did. */
  extend(): boolean {
    if (this.#isExtended) return false;
    this.#isExtended = true;
    this.#endsAt = now() + this.#timeout;
    return true;
  }

  /** How long the next try may take, when the node may hold it back for so long. */
  timeoutFor(held: number): number {
    return Math.min(this.left, this.#timeout + held);
  }

  /** How long to pause before the next try; undefined: there is none. */
  pauseAfter(
    node: string,
    fault: Fault,
    tookTooLong: boolean,
    cluster: { size: number; hasAnswered: boolean },
  ): number | undefined {
    if (tookTooLong) this.#timeout = Math.min(this.#timeout * 2, TRY_TIMEOUT_MAX);
    if (fault.verdict === "misconfigured") this.#misconfigured.add(node);
    else this.isCertain &&= fault.verdict === "unsent";
    this.#last = fault;
    if (fault.reason) this.#spoken = fault;
    if (!cluster.hasAnswered) this.#endsAt = Math.min(this.#endsAt, this.askedAt + FIRST_CONTACT);
    // Twice as long each time, or what the node says, and a random part on top, so that those who failed together do not come back so.
    const told = Math.max(Math.min(PAUSE_MIN * 2 ** (this.count - 1), PAUSE_MAX), fault.retryAfter ?? 0);
    const pause = told * (1 + Math.random() / 2);
    return this.#misconfigured.size >= cluster.size || pause + this.#answerMin >= this.left ? undefined : pause;
  }

  /** The error for the caller, when the deadline has passed before the next try. */
  errorOfDeadline(requestId: string | undefined, isStrange: boolean): Error {
    if (this.#last) return this.errorOf(this.#last, requestId, isStrange);
    return new Unavailable("OVERLOADED", UNSENT, { isTemporary: true });
  }

  /** The error for the caller, when this was the last failure. */
  errorOf(fault: Fault, requestId: string | undefined, isStrange: boolean): Error {
    return (this.#spoken ?? fault).toError(this.isCertain, { ...(requestId && { requestId }), isStrange });
  }
}
