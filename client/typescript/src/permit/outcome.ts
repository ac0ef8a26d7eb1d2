/**
 * How a call to a vendor ended. `ok`: it was served. `throttled`: refused for a limit. `client-error`: refused as wrong.
 * `server-error`: the vendor failed, or could not be reached. `not-sent`: the call was certainly not made, so all that the
 * permit debited goes back. `timeout`: no answer in time. `unknown`: nobody knows, and it is no fault of the vendor.
 */
export type Outcome = "ok" | "throttled" | "client-error" | "server-error" | "not-sent" | "timeout" | "unknown";

export const OUTCOMES: Outcome[] = [
  "ok",
  "throttled",
  "client-error",
  "server-error",
  "not-sent",
  "timeout",
  "unknown",
];

export const toWireOutcome = (outcome: Outcome): string => `OUTCOME_${outcome.toUpperCase().replace("-", "_")}`;

export function outcomeOf(status: number): Outcome {
  if (status === 429) return "throttled";
  if (status >= 500) return "server-error";
  return status >= 400 ? "client-error" : "ok";
}
