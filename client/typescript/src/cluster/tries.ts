// Times the attempts of a call to the cluster, and decides whether a failure is retried or which error the caller gets.
import { now } from "../clock.js";
import { Unavailable } from "../errors.js";
import type { Fault } from "./fault.js";
import type { Lane } from "./lanes.js";
import type { Nodes } from "./nodes.js";

/**
 * The timeout of one attempt to call a node, not counting time in the cluster's queue. It exceeds the 2 s that a node
 * takes to report that there is no leader. It doubles after each timeout, since the cluster or this program may be
 * slow.
 */
const TRY_TIMEOUT = 3_000;
const TRY_TIMEOUT_MAX = 12_000;

/**
 * Bounds of a long poll: an attempt that waits in the node's queue for only a part of `maxWait`. Requests without a stream
 * poll, because neither the client nor a load balancer can tell a long silence from a frozen node.
 */
const POLL_MIN = 3_000;
const POLL_MAX = 10_000;

/**
 * A call to the cluster is not retried if fewer than this many milliseconds remain before its deadline, because the
 * response would come too late and leave the outcome unknown. For short deadlines, a tenth of the deadline applies.
 */
const ANSWER_MIN = 250;

/** Bounds of the backoff between attempts. The first retry comes quickly, and a long outage gets little extra load. */
const PAUSE_MIN = 10;
const PAUSE_MAX = 500;

/** How long a client retries if no node has ever responded, which usually means that the addresses are wrong. */
const FIRST_CONTACT = 6_000;

const UNSENT =
  "this request was not sent before its deadline: the program is busy, or too many of its requests wait for a connection, as where HTTP/2 does not reach the nodes";

export class Tries {
  readonly askedAt = now();
  /** The number of attempts so far. */
  count = 0;
  /** True while no attempt can have taken effect. */
  isCertain = true;
  /** Whether a node may have queued an attempt that was sent without a stream, where the client cannot cancel it. */
  mayBeQueued = false;
  /** The call's connection. It is kept between long polls, so that later requests do not overtake the call. */
  lane: Lane | undefined;
  readonly #nodes: Nodes;
  /** The number of consecutive failed attempts. */
  #failures = 0;
  #endsAt: number;
  readonly #answerMin: number;
  #timeout = TRY_TIMEOUT;
  #reportedFault: Fault | undefined;
  #isExtended = false;
  readonly #misconfigured = new Set<string>();

  constructor(span: number, nodes: Nodes) {
    this.#nodes = nodes;
    this.#endsAt = this.askedAt + span;
    this.#answerMin = Math.min(ANSWER_MIN, span / 10);
  }

  get left(): number {
    const isUnreached = this.#failures > 0 && !this.#nodes.hasAnswered;
    return (isUnreached ? Math.min(this.#endsAt, this.askedAt + FIRST_CONTACT) : this.#endsAt) - now();
  }

  /** Extends the deadline for one more attempt. Returns false if it was already extended. */
  extend(): boolean {
    if (this.#isExtended) return false;
    this.#isExtended = true;
    this.#endsAt = now() + this.#timeout;
    return true;
  }

  /** Returns the length of the next long poll, or undefined if the attempt should wait for all of `toWait`. */
  pollFor(toWait: number): number | undefined {
    const poll = this.lane?.isSpare ? POLL_MIN : Math.min(Math.max(now() - this.askedAt, POLL_MIN), POLL_MAX);
    return toWait > poll + TRY_TIMEOUT ? Math.min(poll, this.left) : undefined;
  }

  /** Returns the timeout of the next attempt. `toWait` is the rest of the request's `maxWait`. */
  timeoutFor(toWait: number, poll: number | undefined): number {
    return Math.min(this.left, poll === undefined ? this.#timeout + toWait : TRY_TIMEOUT + poll);
  }

  /** Records that a node has ended a long poll. Another attempt follows, even if the program has read that late. */
  endPoll(): void {
    this.#failures = 0;
    this.#timeout = TRY_TIMEOUT;
    if (this.left < this.#answerMin) this.extend();
    if (this.lane?.isSpare) this.leaveLane();
  }

  leaveLane(): void {
    this.lane?.leave();
    this.lane = undefined;
  }

  /** Records a failed attempt. Returns the delay before the next attempt, or undefined if no retry is possible. */
  pauseAfter(node: string, fault: Fault, tookTooLong: boolean): number | undefined {
    if (tookTooLong) this.#timeout = Math.min(this.#timeout * 2, TRY_TIMEOUT_MAX);
    if (fault.verdict === "misconfigured") this.#misconfigured.add(node);
    else this.isCertain &&= fault.verdict === "unsent";
    this.#reportedFault = moreUseful(this.#reportedFault, fault, tookTooLong);
    this.#failures++;
    this.mayBeQueued = false;
    // Wait for the exponential backoff or the node's `retryAfter`, whichever is longer. Add jitter, so that calls that
    // failed together do not retry together.
    const delay = Math.max(Math.min(PAUSE_MIN * 2 ** (this.#failures - 1), PAUSE_MAX), fault.retryAfter ?? 0);
    const pause = delay * (1 + Math.random() / 2);
    return this.#misconfigured.size >= this.#nodes.size || pause + this.#answerMin >= this.left ? undefined : pause;
  }

  /** The error for the caller if no further attempt is possible. */
  error(requestId: string | undefined): Error {
    if (!this.#reportedFault) return new Unavailable("OVERLOADED", UNSENT, { isTemporary: true });
    const neverReached = !this.#nodes.hasAnswered;
    return this.#reportedFault.toError(this.isCertain, { ...(requestId && { requestId }), neverReached });
  }
}

/** Chooses the fault to report. A node's error says most, and a timeout least: the deadline can cut an attempt short. */
function moreUseful(earlier: Fault | undefined, latest: Fault, isTimeout: boolean): Fault {
  if (!earlier || earlier.verdict === "misconfigured" || latest.reason) return latest;
  return earlier.reason || (isTimeout && latest.verdict !== "misconfigured") ? earlier : latest;
}
