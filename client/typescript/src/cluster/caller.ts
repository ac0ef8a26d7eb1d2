// Calls to the cluster: tries, one after the other, until one is answered or the deadline has passed.
import { backgroundTimer, follow, sleep } from "../abort.js";
import { now } from "../clock.js";
import { watchEventLoop } from "../event-loop.js";
import { type Channel, exchange, Failure, type Question, type Reply } from "./exchange.js";
import { Fault } from "./fault.js";
import { Heartbeat } from "./heartbeat.js";
import { Lanes } from "./lanes.js";
import type { Nodes } from "./nodes.js";
import { Silence } from "./silence.js";
import { Standstill } from "./standstill.js";
import { PermitStream } from "./stream.js";
import { Streams } from "./streams.js";
import { Tries } from "./tries.js";

/** How long one try waits as a request of its own, at most: Node's `fetch` gives up after 300 s. The next one keeps the turn. */
const HELD_MAX = 240_000;

/** The same while others wait for a connection, so that requests for one busy resource do not keep all connections. */
const HELD_MAX_CROWDED = 2_000;

/** The longest deadline. */
const DEADLINE_MAX = 3_600_000;

/** What is asked, and for how long. */
export interface Call<T = unknown> {
  /** Service and method, such as `PermitService/AcquirePermit`. */
  method: string;
  /** The message of the n-th try, from 1 on. It is made when it is sent. */
  message: (tryNumber: number) => object;
  /** How long all tries may take together, besides the wait. */
  deadline: number;
  /** How long the cluster may hold the call back. */
  wait?: number;
  /** Whether an answer means that the time to wait was too short. */
  isTooShort?: (message: T) => boolean;
  /** A call whose outcome is unknown is not made again. */
  once?: boolean;
  /** No program goes on for another try. */
  inBackground?: boolean;
  /** It is sent even if its deadline has passed while it waited in this program. */
  mustBeSent?: boolean;
  requestId?: string;
  /** Calls of one line wait behind one another, and share connections. */
  line?: string;
  signal?: AbortSignal | undefined;
  /** Takes an answer that comes after the caller has given up. */
  unwanted?: (message: T) => void;
  /** The caller has given up after so many tries, and nobody can tell whether one of them was answered. */
  abandoned?: (tries: number) => void;
}

/** An answer. */
export interface Answered<T> {
  message: T;
  /** When the first try was made: what the durations in the answer count from. */
  askedAt: number;
}

/** Makes calls to the cluster. */
export class Caller {
  readonly nodes: Nodes;
  readonly #channel: Channel;
  readonly #silence = new Silence();
  readonly #heartbeat: Heartbeat;
  readonly #streams: Streams;
  /** For calls that must be answered before anything else is done. */
  readonly standstill: Standstill;
  /** Renewals and releases do not wait behind requests for permits. */
  readonly #acquires = new Lanes();
  readonly #others = new Lanes();

  constructor(channel: Channel, nodes: Nodes) {
    this.#channel = channel;
    this.nodes = nodes;
    this.standstill = new Standstill(channel, nodes);
    this.#heartbeat = new Heartbeat(nodes);
    const expectStream = (isOpening: boolean) => {
      this.#acquires.expectStream(isOpening);
      this.#others.expectStream(isOpening);
    };
    this.#streams = new Streams(channel, nodes, expectStream);
  }

  /** Waits until all answers that are on their way have come. */
  close(): Promise<void> {
    return this.#streams.close();
  }

  async call<T>(call: Call<T>): Promise<Answered<T>> {
    const unwatch = watchEventLoop();
    const tries = new Tries(Math.min(call.deadline + (call.wait ?? 0), DEADLINE_MAX));
    try {
      for (;;) {
        const answer = await this.#tryOnce(call, tries);
        if (answer) return answer;
      }
    } finally {
      unwatch();
    }
  }

  /** Makes a try. Undefined: there is to be another one. */
  async #tryOnce<T>(call: Call<T>, tries: Tries): Promise<Answered<T> | undefined> {
    const { method, signal, wait = 0 } = call;
    signal?.throwIfAborted();
    const node = this.nodes.pick();
    const stream = PermitStream.carries(method) ? this.#streams.standing(node) : undefined;
    const lanes = method === "PermitService/AcquirePermit" ? this.#acquires : this.#others;
    const leave = stream ? undefined : await lanes.enter(call.line ?? "", signal);
    if (!stream && !leave) return undefined;
    if (tries.left <= 0 && !(call.mustBeSent && tries.extend())) {
      leave?.();
      throw tries.errorOfDeadline(call.requestId, !this.nodes.hasAnswered);
    }

    const toWait = Math.max(0, tries.askedAt + wait - now());
    const held = stream ? toWait : Math.min(toWait, lanes.isCrowded ? HELD_MAX_CROWDED : HELD_MAX);
    const timeout = call.once ? tries.left : tries.timeoutFor(held);
    const triedAt = now();
    const tryNumber = ++tries.count;
    const message = () => call.message(tryNumber);
    const [line, triesBefore] = [wait > 0 ? call.line : undefined, tryNumber - 1];
    const question = { method, message, timeout, line, triesBefore, signal, unwanted: call.unwanted };
    try {
      const asked = stream ? stream.ask<T>(question) : this.#request<T>(node, question, held);
      const reply = await asked.finally(leave);
      this.nodes.answered(node, reply.leader);
      this.#silence.end();
      // It was held back for as long as this try could be, but not for as long as the call may.
      if (held < toWait && now() - triedAt > held / 2 && call.isTooShort?.(reply.message)) return undefined;
      return { message: reply.message, askedAt: tries.askedAt };
    } catch (failure) {
      if (signal?.aborted && !(stream && tries.isCertain)) call.abandoned?.(tries.count);
      if (!(failure instanceof Failure)) throw failure;
      const isSilence = failure.fault.isSilence && held < HELD_MAX;
      await this.#pause(call, tries, node, failure, { isSilence, tookTooLong: now() - triedAt >= timeout });
      return undefined;
    }
  }

  /** Pauses before the next try, or throws what the caller is to know when there is none. */
  async #pause(
    call: Call<never>,
    tries: Tries,
    node: string,
    failure: Failure,
    { isSilence, tookTooLong }: { isSilence: boolean; tookTooLong: boolean },
  ): Promise<void> {
    const { fault, leader } = failure;
    this.nodes.failed(node, fault, leader);
    if (!fault.isSilence) this.#silence.end();
    if (fault.verdict === "final") throw fault.toError(true);
    const pause = tries.pauseAfter(node, fault, tookTooLong, this.nodes);
    if (pause === undefined || (call.once && !tries.isCertain)) {
      throw tries.errorOf(fault, call.requestId, !this.nodes.hasAnswered);
    }
    if (isSilence) this.#silence.goOn(fault.message, tries.left);
    await sleep(pause, call.signal, call.inBackground ? backgroundTimer : undefined);
  }

  /** A request of its own. While the node may hold it back, the node is asked now and then whether it lives. */
  async #request<T>(node: string, question: Question<T>, held: number): Promise<Reply<T>> {
    if (held === 0) return exchange(this.#channel, node, question);
    const { signal: silent, done } = this.#heartbeat.watch(node);
    const stop = new AbortController();
    const unfollow = follow(stop, question.signal, silent);
    try {
      return await exchange(this.#channel, node, { ...question, signal: stop.signal });
    } catch (error) {
      question.signal?.throwIfAborted();
      if (silent.aborted) throw new Failure(Fault.ofNetwork(node, silent.reason), null);
      throw error;
    } finally {
      done();
      unfollow();
    }
  }
}
