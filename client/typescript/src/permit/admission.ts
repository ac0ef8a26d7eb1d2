// Keeps a program from asking for more permits at a time than it can use in time. Thousands of requests at once are granted hundreds of permits in
// the same moment. While a slow program begins some calls, the other permits expire and go back, and the cluster grants them again at once.
import { backgroundTimer, onAbort, timer } from "../abort.js";
import { now } from "../clock.js";
import { afterReading } from "../event-loop.js";

/** Permits on their way at a time: in a program that keeps up, after the first late permit, and at least. */
const PLACES_USUAL = 128;
const PLACES_SLOW = 16;
const PLACES_MIN = 4;

/** What each permit that is used in time adds, and which part is left after a late one. */
const GROWTH = 0.125;
const CUT = 0.5;

/** Permits that were granted together are late together, and count once. */
const ONE_BURST = 250;

/** A request without an answer after so long waits at the cluster, and frees its place: there may be permits for those behind it. */
const ANSWERED_WITHIN = 100;
const ANSWERED_WITHIN_SLOW = 1_000;

/** If no permit is in time for so long, fewer at a time do not help. */
const STUCK_AFTER = 1_000;

/** A request that may wait for its turn. */
export interface Applicant {
  /** Lower ranks go first. */
  rank: number;
  /** Requests of one scope wait for the same limits. */
  scope: string;
  /** When its wait is over. Then it goes to the cluster in any case, which decides it. */
  endsAt: number;
  signal: AbortSignal | undefined;
}

/** Frees a place. Only the first call counts. */
type Leave = () => void;

interface Waiter {
  scope: string;
  enter: () => void;
}

/** The admission of a resource. Look it up for each use: an idle one is dropped. */
export function admissionOf(admissions: Map<string, Admission>, resource: string): Admission {
  const admission = admissions.get(resource) ?? new Admission(() => admissions.delete(resource));
  admissions.set(resource, admission);
  return admission;
}

/** The requests of one resource. */
export class Admission {
  readonly #onIdle: () => void;
  readonly #waitersByRank: (Set<Waiter> | undefined)[] = [];
  readonly #waitingByScope = new Map<string, number>();
  #taken = 0;
  /** Undefined: no permit came too late. */
  #slow: { places: number; cutAt: number; keptUpAt: number } | undefined;

  /** `onIdle` is called when there is nothing left to remember. */
  constructor(onIdle: () => void) {
    this.#onIdle = onIdle;
  }

  /** Whether requests wait here, and permits were in time a moment ago, or may be now that there are fewer. */
  get isCatchingUp(): boolean {
    return this.#waitingByScope.size > 0 && (!this.#slow || now() - this.#slow.keptUpAt < STUCK_AFTER);
  }

  /** Waits until the request may be sent. */
  enter({ rank, scope, endsAt, signal }: Applicant): Leave | Promise<Leave> {
    signal?.throwIfAborted();
    if (this.#hasRoom || endsAt <= now()) return this.#take(scope);
    const waiters = this.#waitersByRank[rank] ?? new Set();
    this.#waitersByRank[rank] = waiters;
    return new Promise((resolve, reject) => {
      const remove = () => {
        waiters.delete(waiter);
        this.#count(scope, -1);
        stopTimer();
        forget?.();
      };
      const enter = () => {
        remove();
        resolve(this.#take(scope));
      };
      const giveUp = () => {
        remove();
        reject(signal?.reason);
      };
      const waiter = { scope, enter };
      const stopTimer = timer(enter, endsAt - now());
      const forget = signal && onAbort(signal, giveUp);
      waiters.add(waiter);
      this.#count(scope, 1);
    });
  }

  /** A permit was in time: by itself, or only because the event loop stood still for it. */
  noteInTime({ byItself }: { byItself: boolean }): void {
    if (!this.#slow) return;
    this.#slow.places = Math.min(this.#slow.places + (byItself ? GROWTH : 1), PLACES_USUAL);
    if (byItself) this.#slow.keptUpAt = now();
  }

  noteLate(): void {
    this.#slow ??= { places: PLACES_SLOW, cutAt: now(), keptUpAt: now() };
    if (now() - this.#slow.cutAt < ONE_BURST) return;
    this.#slow.places = Math.max(this.#slow.places * CUT, PLACES_MIN);
    this.#slow.cutAt = now();
  }

  get #hasRoom(): boolean {
    return this.#taken < (this.#slow?.places ?? PLACES_USUAL);
  }

  #take(scope: string): Leave {
    this.#taken++;
    let hasLeft = false;
    const leave = (heldScope?: string) => {
      if (hasLeft) return;
      hasLeft = true;
      clearTimeout(unanswered);
      this.#taken--;
      this.#admit(heldScope);
    };
    const patience = this.#slow ? ANSWERED_WITHIN_SLOW : ANSWERED_WITHIN;
    // An answer that has arrived is read first, and its caller has its turn.
    const unanswered = backgroundTimer(() => afterReading(() => afterReading(() => leave(scope))), patience);
    return () => leave();
  }

  /** Fills the free places. When the cluster holds one scope back, such as a paused user, other scopes go first. */
  #admit(heldScope: string | undefined): void {
    while (this.#hasRoom && this.#waitingByScope.size > 0) {
      this.#next(this.#waitingByScope.size > 1 ? heldScope : undefined)?.enter();
    }
    if (this.#taken === 0 && (this.#slow?.places ?? PLACES_USUAL) === PLACES_USUAL) this.#onIdle();
  }

  #next(exceptScope: string | undefined): Waiter | undefined {
    for (const waiters of this.#waitersByRank) {
      for (const waiter of waiters ?? []) if (waiter.scope !== exceptScope) return waiter;
    }
    return undefined;
  }

  #count(scope: string, by: number): void {
    const count = (this.#waitingByScope.get(scope) ?? 0) + by;
    if (count > 0) this.#waitingByScope.set(scope, count);
    else this.#waitingByScope.delete(scope);
  }
}
