// Acquires a permit or a shared result, and throws on a denial.
import { anyOf } from "../abort.js";
import { isGiven } from "../check.js";
import { now } from "../clock.js";
import { TollgateError } from "../errors.js";
import { beginning } from "../event-loop.js";
import { Asking, type SharedResult } from "./asking.js";
import type { PermitContext } from "./context.js";
import { Permit } from "./permit.js";
import { type CallFields, type PermitOptions, toAcquireRequest } from "./request.js";

/**
 * The cluster queues a request for at most an hour. A request with a longer `maxWait` is sent again after this time.
 */
const WAIT_MAX = 3_590_000;

/** Asks for a permit that can be used now. `ofCall` is absent for a plain permit. */
export async function acquire(
  context: PermitContext,
  resource: string,
  options: PermitOptions,
  ofCall?: CallFields,
): Promise<Permit> {
  const decision = await acquireOrShare(context, resource, options, ofCall);
  if (decision instanceof Permit) return decision;
  throw new TollgateError("INTERNAL", "the cluster answered a request for a permit with a result");
}

/** Acquires a permit, or the result of another caller's call with the same `coalesceKey`. */
export async function acquireOrShare(
  context: PermitContext,
  resource: string,
  options: PermitOptions,
  ofCall: CallFields | undefined,
): Promise<Permit | SharedResult> {
  // Plain permits and leases of the user's own may serve as locks, so they must outlast a silent session.
  const newId = () => context.caller.session.requestId(ofCall !== undefined && !isGiven(options.lease));
  const request = toAcquireRequest(resource, options, newId, ofCall);
  const closed = context.lifetime.waits;
  await beginning();
  const endsAt = now() + (options.maxWait ?? 0);
  for (;;) {
    const leave = context.termination.asks();
    await context.lifetime.ready();
    const left = Math.max(0, endsAt - now());
    // A node sees only WAIT_MAX of a longer wait, and would deny a job at once whose permit comes later.
    if (options.jobId && left <= WAIT_MAX) request.jobId = options.jobId;
    const { signal, end } = anyOf(options.signal, closed);
    try {
      return await new Asking(context, request, options, newId, Math.min(left, WAIT_MAX), signal).usable();
    } catch (error) {
      if (!(error instanceof TollgateError)) throw error;
      if (error.reason === "CLOSED") await context.lifetime.ready();
      const mayGoOn = error.isTemporary && error.reason !== "CLOSED" && context.caller.nodes.hasAnswered;
      if (left <= WAIT_MAX || !mayGoOn) throw error;
    } finally {
      end();
      leave();
    }
  }
}
