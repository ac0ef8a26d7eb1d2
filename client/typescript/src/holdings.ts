// What a client holds of the cluster and has under way, so that all of it goes back at the end: when the client is closed, and when the program
// has nothing more to do.
import { within } from "./abort.js";

/** How long a program that has nothing more to do goes on for what the cluster has not taken back. Its leases end the rest. */
const EXIT_PATIENCE = 5_000;

/** The clients of this process that hold something, or have something under way. */
const active = new Set<Holdings>();

let isWatched = false;

/** Node, Deno and Bun tell when a program has nothing more to do. What keeps an edge runtime going is not ours to know. */
function watchForExit(): void {
  const { process } = globalThis as { process?: { once?: (event: string, listener: () => void) => void } };
  if (isWatched || !process?.once) return;
  isWatched = true;
  process.once("beforeExit", async () => {
    // The timer keeps the program going.
    const timer = setTimeout(() => {}, EXIT_PATIENCE);
    const clients = [...active];
    for (const holdings of clients) holdings.giveBack({ underWay: true });
    await Promise.all(clients.map((holdings) => holdings.idle()));
    clearTimeout(timer);
  });
}

/** Something that goes back at the end. */
export interface Held {
  giveBack: () => void;
  /** Stops the call that uses it. */
  stop?: (reason: Error) => void;
  /** A call uses it, at whose end it goes back. */
  isUnderWay: boolean;
}

export class Holdings {
  readonly #held = new Set<Held>();
  #underWay = 0;
  #idle: (() => void)[] = [];

  /** Remembers what is to go back at the end, until the returned function is called. */
  add(held: Held): () => void {
    this.#held.add(held);
    this.#activate();
    return () => {
      this.#held.delete(held);
      this.#deactivate();
    };
  }

  /** Gives back what is held; what calls use only if `underWay`. */
  giveBack({ underWay }: { underWay: boolean }): void {
    for (const held of [...this.#held]) if (underWay || !held.isUnderWay) held.giveBack();
  }

  /** Stops the calls that hold slots, and gives the slots back, after `patience` at the latest. */
  async stopCalls(reason: Error, patience: number): Promise<void> {
    for (const held of [...this.#held]) held.stop?.(reason);
    // A call that ends now releases its permit itself, with its result for other workers.
    await within(patience, this.idle());
    this.giveBack({ underWay: true });
  }

  /** Something is under way that the end waits for, until the returned function is called. */
  begin(): () => void {
    this.#underWay++;
    this.#activate();
    let isOver = false;
    return () => {
      if (isOver) return;
      isOver = true;
      this.#underWay--;
      this.#deactivate();
      if (this.#underWay === 0) for (const resolve of this.#idle.splice(0)) resolve();
    };
  }

  /** Work that goes on when nobody waits for it any more. Its failure is nobody's: what the cluster is not told ends with its lease. */
  run<T>(work: Promise<T>): Promise<T | undefined> {
    const end = this.begin();
    return work.catch(() => undefined).finally(end);
  }

  /** Waits until nothing is under way. */
  async idle(): Promise<void> {
    while (this.#underWay > 0) await new Promise<void>((resolve) => this.#idle.push(resolve));
  }

  #activate(): void {
    watchForExit();
    active.add(this);
  }

  #deactivate(): void {
    if (this.#underWay === 0 && this.#held.size === 0) active.delete(this);
  }
}
