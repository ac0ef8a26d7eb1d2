// The calls of a stream that have no answer yet.
import { now } from "../clock.js";
import type { StreamAnswer } from "../wire.js";
import { Outbox, type Outgoing } from "./outbox.js";

/** How long the answer to a cancelled call may be on its way. */
const CANCELLED_FOR = 60_000;

/** A call that waits for an answer, and its deadline. */
export interface OpenCall extends Outgoing {
  answered: (answer: StreamAnswer) => void;
  /** There is no answer. `isUnsent`: the node has not seen the call. */
  failed: (why: string, isUnsent: boolean) => void;
  endsAt: number;
}

export class OpenCalls {
  readonly #outbox = new Outbox();
  readonly #open = new Map<number, OpenCall>();
  /** Calls that were given up at the node: what to do with an answer that is on its way, and until when. */
  readonly #cancelled = new Map<number, { unwanted: (answer: StreamAnswer) => void; until: number }>();

  get size(): number {
    return this.#open.size;
  }

  /** Whether no answer is to come, wanted or not. */
  get isEmpty(): boolean {
    return this.#open.size + this.#cancelled.size === 0;
  }

  /** Whether everything was sent. */
  get isSent(): boolean {
    return this.#outbox.isEmpty;
  }

  add(id: number, call: OpenCall, isUrgent: boolean): void {
    this.#open.set(id, call);
    this.#outbox.add(id, call, isUrgent);
  }

  /** The next message to the node, if there is one. */
  next(): string | undefined {
    return this.#outbox.next();
  }

  take(answer: StreamAnswer): void {
    const id = Number(answer.id);
    const call = this.#open.get(id);
    if (call) {
      this.#remove(id, call);
      call.answered(answer);
    } else {
      this.#cancelled.get(id)?.unwanted(answer);
      this.#cancelled.delete(id);
    }
  }

  /** Gives a call up, at the node as well if that has it. */
  cancel(id: number, unwanted: (answer: StreamAnswer) => void): void {
    const call = this.#open.get(id);
    if (!call || !this.#remove(id, call)) return;
    this.#outbox.cancel(id);
    this.#cancelled.set(id, { unwanted, until: now() + CANCELLED_FOR });
  }

  /** Ends the calls whose time is over. */
  expire(): void {
    const time = now();
    for (const [id, call] of this.#open) {
      if (call.endsAt > time) continue;
      const isUnsent = this.#outbox.has(id);
      this.cancel(id, () => {});
      call.failed("no answer in time", isUnsent);
    }
    for (const [id, { until }] of this.#cancelled) if (until <= time) this.#cancelled.delete(id);
  }

  /** Ends all calls: there will be no answers. */
  fail(why: string): void {
    const open = [...this.#open];
    this.#open.clear();
    this.#cancelled.clear();
    for (const [id, { failed }] of open) failed(why, this.#outbox.has(id));
  }

  /** Returns whether the call was sent. */
  #remove(id: number, { line }: OpenCall): boolean {
    this.#open.delete(id);
    return this.#outbox.remove(id, line);
  }
}
