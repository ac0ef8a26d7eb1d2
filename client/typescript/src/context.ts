// What the parts of a client share.
import type { Caller } from "./cluster/caller.js";
import type { Holdings } from "./holdings.js";
import type { Lifetime } from "./lifetime.js";
import type { Admission } from "./permit/admission.js";
import type { UnheardRequests } from "./permit/unheard.js";
import type { UnreportedWork } from "./unreported-work.js";

export interface Context {
  /** By resource. */
  admissions: Map<string, Admission>;
  caller: Caller;
  /** The time that all tries have together, besides the wait. */
  deadline: number;
  holdings: Holdings;
  lifetime: Lifetime;
  unheard: UnheardRequests;
  unreportedWork: UnreportedWork;
}
