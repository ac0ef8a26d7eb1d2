// Results of work, reported to the cluster for its alerts: summed, in the background, and never in the way of the work.
import { backgroundTimer } from "./abort.js";
import { checkCount } from "./check.js";
import type { Caller } from "./cluster/caller.js";
import type { Holdings } from "./holdings.js";

/** How long it is summed: monitoring does not look more often. */
const SUMMED_FOR = 5_000;

/** How long the cluster has to take a report. Then it is lost. */
const DEADLINE = 5_000;

/** The outcome of work since the last report. */
export interface WorkReport {
  /** Tasks that failed for good: nobody tries them again unless a person sees to it. */
  deadLetters?: number;
  /** Records that were sent many with one call, and that the vendor took. */
  batchRecordsDone?: number;
  /** Records that were sent many with one call, and failed. */
  batchRecordsFailed?: number;
}

/** What the cluster was not told yet. */
export class UnreportedWork {
  readonly #caller: Caller;
  readonly #holdings: Holdings;
  #byResource = new Map<string, Required<WorkReport>>();
  #forget: (() => void) | undefined;

  constructor(caller: Caller, holdings: Holdings) {
    this.#caller = caller;
    this.#holdings = holdings;
  }

  add(resource: string, { deadLetters = 0, batchRecordsDone = 0, batchRecordsFailed = 0 }: WorkReport): void {
    for (const [field, count] of Object.entries({ deadLetters, batchRecordsDone, batchRecordsFailed })) {
      checkCount(field, count, 0);
    }
    if (deadLetters + batchRecordsDone + batchRecordsFailed === 0) return;
    const sum = this.#byResource.get(resource);
    this.#byResource.set(resource, {
      deadLetters: deadLetters + (sum?.deadLetters ?? 0),
      batchRecordsDone: batchRecordsDone + (sum?.batchRecordsDone ?? 0),
      batchRecordsFailed: batchRecordsFailed + (sum?.batchRecordsFailed ?? 0),
    });
    if (this.#forget) return;
    const timer = backgroundTimer(() => this.flush(), SUMMED_FOR);
    const forget = this.#holdings.add({ giveBack: () => this.flush(), isUnderWay: false });
    this.#forget = () => {
      clearTimeout(timer);
      forget();
    };
  }

  /** Reports it now. */
  flush(): void {
    this.#forget?.();
    this.#forget = undefined;
    const unreported = this.#byResource;
    this.#byResource = new Map();
    for (const [resource, report] of unreported) {
      const message = () => ({ resource, ...report });
      // Twice told is twice counted.
      const terms = { deadline: DEADLINE, once: true, inBackground: true };
      void this.#holdings.run(this.#caller.call({ method: "PermitService/ReportWork", message, ...terms }));
    }
  }
}
