// Until when the slots of a permit are certainly held, and what keeps it so.
import { backgroundTimer } from "../abort.js";
import { now, safe } from "../clock.js";
import { LeaseLost, TollgateError } from "../errors.js";

/** A lease is renewed when this part of it has passed: two more tries fit in before it ends. */
const RENEW_AFTER = 1 / 3;

/** Between two calls to renew a lease that failed, each of which is a whole row of tries. */
const RENEW_PAUSE = 100;

/** A timer that is so late says that the event loop was busy. Then an answer may be there, and not read yet. */
const LATE = 50;

/** How long the cluster has to answer after the end of a lease that this program was too busy to renew in time. */
const LATE_ANSWER = 1_000;

/** Answers to a renewal that mean that the lease never comes back. */
const LOST = new Set(["PERMIT_ENDED", "PERMIT_NOT_FOUND", "PERMIT_WITHOUT_LEASE", "KEY_DISABLED"]);

/** Asks for a new lease within `deadline`; says when it asked, and how long the lease is from then. */
export type Renew = (deadline: number) => Promise<{ askedAt: number; span: number }>;

/**
 * A lease that is renewed in the background until it is stopped. It does not refer to the permit in its user's hands: when the user has
 * forgotten that, the renewals end.
 */
export class Lease {
  readonly #renew: Renew;
  readonly #onLost: (error: TollgateError) => void;
  #endsAt: number;
  #timer: ReturnType<typeof setTimeout> | undefined;
  #isStopped = false;

  constructor(renew: Renew, from: number, span: number, onLost: (error: TollgateError) => void) {
    this.#renew = renew;
    this.#onLost = onLost;
    this.#endsAt = from + safe(span);
    this.#renewAt(from + span * RENEW_AFTER);
  }

  /** How much longer the slots are held for certain. */
  get left(): number {
    return Math.max(0, this.#endsAt - now());
  }

  /** Renews it no more. */
  stop(): void {
    this.#isStopped = true;
    clearTimeout(this.#timer);
  }

  /** The slots are not held any more. */
  end(): void {
    this.stop();
    this.#endsAt = 0;
  }

  #renewAt(time: number): void {
    if (this.#isStopped) return;
    this.#timer = backgroundTimer(() => void this.#keep(now() - time >= LATE), time - now());
  }

  /**
   * Renews the lease. After a long computation its time may be over on this clock, and only the cluster knows whether it has ended: it never
   * revives one, so after a renewal the slots were held all the time.
   */
  async #keep(isLate: boolean): Promise<void> {
    const patience = Math.max(this.left, isLate ? LATE_ANSWER : 0);
    const watch = this.#watch(patience);
    try {
      const { askedAt, span } = await this.#renew(patience);
      if (this.#isStopped) return;
      this.#endsAt = askedAt + safe(span);
      this.#renewAt(askedAt + span * RENEW_AFTER);
    } catch (error) {
      const isLost = error instanceof TollgateError && LOST.has(error.reason);
      if (isLost || this.left === 0) return this.#lose(error instanceof Error ? error.message : String(error));
      this.#renewAt(now() + RENEW_PAUSE);
    } finally {
      watch.end();
    }
  }

  /** Gives the lease up when there is no answer for so long. */
  #watch(patience: number): { end: () => void } {
    const due = now() + patience;
    const lose = () => this.#lose("its lease was not renewed in time");
    let timer = backgroundTimer(() => {
      if (now() - due < LATE) return lose();
      timer = backgroundTimer(lose, LATE_ANSWER);
    }, patience);
    return { end: () => clearTimeout(timer) };
  }

  #lose(why: string): void {
    if (this.#isStopped) return;
    this.end();
    const message = `the permit is lost, and its slot may be another's: stop the call, and ask for a new permit (${why})`;
    this.#onLost(new LeaseLost("LEASE_LOST", message, { isTemporary: true }));
  }
}
