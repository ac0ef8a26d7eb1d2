// Lets a Node program finish and report its calls before SIGTERM ends it. The cluster then refunds unused permits, and
// frees the slots of finished calls. A call that outlasts the drain is unanswered, and keeps its slots.
//
// A listener replaces the signal's default action, and libraries such as signal-exit count listeners. So the listener
// exists only while a client holds slots and the program has no listener of its own.
import { backgroundTimer } from "./abort.js";
import { ownTurn } from "./event-loop.js";
import { warn } from "./log.js";

/** Signals within this many milliseconds count as one, because `timeout` signals both a process and its group. */
const SAME_SIGNAL_WITHIN = 500;

/** The highest number of callers counts for this many milliseconds. */
const PEAK_LASTS = 60_000;

/** The shortest interval between two removals of the listener, because each removal can lose a signal. */
const REMOVE_EVERY = 1_000;

/** The longest turn of the event loop after which the listener is removed, in milliseconds. */
const QUIET_TURN = 1;

type Listener = (event?: unknown) => void;

/** The part of Node's `process` that is used here. */
interface Process {
  pid: number;
  versions?: { node?: string; bun?: string; deno?: string };
  on(event: string, listener: Listener): void;
  prependListener(event: string, listener: Listener): void;
  removeListener(event: string, listener: Listener): void;
  removeAllListeners(event: string): void;
  listeners(event: string): unknown[];
  kill(pid: number, signal: string): void;
  [WATCH]?: Pick<SigtermWatch, "count">;
}

/** All copies of this package in a process share one watch, so keep the signature of `count` compatible. */
const WATCH: unique symbol = Symbol.for("tollgate-client.sigterm");

/**
 * Cancels a client's requests, drains its calls, and releases its permits, all within a bounded time. `overrun` ends the
 * drain early.
 */
type Report = (overrun: Promise<void>) => Promise<void>;

/** Tells the process's watch for SIGTERM what one client is doing. */
export class Termination {
  readonly #report: Report | undefined;

  /** Without `report`, the client ignores SIGTERM. */
  constructor(report: Report | undefined) {
    this.#report = report;
  }

  /** Counts a request for a permit, until the returned function is called. */
  asks(): () => void {
    return this.#count(0);
  }

  /** Counts a permit with slots, until the returned function is called. */
  holds(): () => void {
    return this.#count(1);
  }

  #count(holding: number): () => void {
    const { process } = globalThis as { process?: Process };
    if (!this.#report || !process || !endsOnSigterm(process)) return () => {};
    process[WATCH] ??= new SigtermWatch(process);
    return process[WATCH].count(this.#report, holding);
  }
}

/** Process 1 of a container ignores a signal without a listener. Other runtimes have no signals, or other rules. */
const endsOnSigterm = ({ pid, versions }: Process): boolean =>
  pid > 1 && Boolean(versions?.node) && !versions?.bun && !versions?.deno;

/**
 * Notices that a program keeps taking work after SIGTERM, as a server does. That work gets no permit, and dies with the
 * program. Each of a program's workers asks for a permit once more at most, and then waits. So if more requests arrive
 * than the program has recently had callers at once, they are new work, and a longer drain would lose more than it saves.
 */
class Intake {
  readonly #overrun = Promise.withResolvers<void>();
  /** Resolves when the drain should end. */
  readonly overrun = this.#overrun.promise;
  #callers = 0;
  #peak = 0;
  #peakAt = 0;
  #stopped = 0;

  /** Counts a caller that begins (1) or ceases (-1) to wait for a permit or to hold slots. */
  count(step: number): void {
    this.#callers += step;
    if (this.#callers < this.#peak && performance.now() <= this.#peakAt + PEAK_LASTS) return;
    [this.#peak, this.#peakAt] = [this.#callers, performance.now()];
  }

  /** Counts a request that has arrived after SIGTERM. */
  countStopped(): void {
    if (++this.#stopped <= this.#peak) return;
    warn("intake", "giving up the running calls, because this program keeps taking work after SIGTERM");
    this.#overrun.resolve();
  }
}

class SigtermWatch {
  readonly #process: Process;
  /** The number of requests and permits of each client that has any. */
  readonly #clients = new Map<Report, number>();
  /** The number of permits with slots. */
  #holding = 0;
  readonly #intake = new Intake();
  #isRemoving = false;
  #removedAt = Number.NEGATIVE_INFINITY;
  #isEnding = false;
  #signalledAt = 0;

  constructor(process: Process) {
    this.#process = process;
    // Wait until Node has added the program's listener, or the program's last listener has raised the signal again.
    const changed = (event: unknown) => event === "SIGTERM" && queueMicrotask(() => this.#update());
    process.on("newListener", changed);
    process.on("removeListener", changed);
  }

  /** Counts a request (`holding` is 0) or a permit with slots (1), until the returned function is called once. */
  count(report: Report, holding: number): () => void {
    const add = (step: number) => {
      const count = (this.#clients.get(report) ?? 0) + step;
      if (count > 0) this.#clients.set(report, count);
      else this.#clients.delete(report);
      this.#holding += holding * step;
      if (!this.#isEnding) this.#intake.count(step);
      if (holding && this.#holding <= 1) this.#update();
    };
    add(1);
    if (this.#isEnding) {
      void report(this.#intake.overrun);
      if (!holding) this.#intake.countStopped();
    }
    return () => add(-1);
  }

  #update(): void {
    if (this.#isEnding) return;
    const listeners = this.#process.listeners("SIGTERM");
    if (!listeners.includes(this.#end)) {
      if (this.#holding > 0 && listeners.length === 0) this.#process.on("SIGTERM", this.#end);
    } else if (listeners.length > 1) this.#process.removeListener("SIGTERM", this.#end);
    else if (this.#holding === 0 && !this.#isRemoving) void this.#remove();
  }

  /**
   * Node drops a signal that has arrived but is not dispatched yet when its last listener is removed. So this waits for
   * a short turn of the event loop, which dispatches any signal that arrived during a computation.
   */
  async #remove(): Promise<void> {
    this.#isRemoving = true;
    const pause = this.#removedAt + REMOVE_EVERY - performance.now();
    if (pause > 0) await new Promise<void>((resolve) => backgroundTimer(resolve, pause));
    await ownTurn();
    for (let turn = Number.POSITIVE_INFINITY; turn > QUIET_TURN && this.#holding === 0;) {
      const began = performance.now();
      await ownTurn();
      turn = performance.now() - began;
    }
    this.#isRemoving = false;
    if (this.#holding > 0 || this.#isEnding) return;
    this.#removedAt = performance.now();
    this.#process.removeListener("SIGTERM", this.#end);
  }

  readonly #end = (): void => {
    if (this.#isEnding) {
      if (performance.now() - this.#signalledAt >= SAME_SIGNAL_WITHIN) this.#die();
      return;
    }
    this.#isEnding = true;
    this.#signalledAt = performance.now();
    // The program keeps running during the drain, and must not end with another status.
    this.#process.prependListener("exit", this.#die);
    const { overrun } = this.#intake;
    if (this.#holding === 0) this.#die();
    else void Promise.allSettled([...this.#clients.keys()].map((report) => report(overrun))).then(this.#die);
  };

  readonly #die = (): void => {
    this.#process.removeAllListeners("SIGTERM");
    this.#process.kill(this.#process.pid, "SIGTERM");
  };
}
