// Permits that are waited for through pauses and outages.
import { now } from "../clock.js";
import { TollgateError } from "../errors.js";

/** How long the cluster is left alone after a denial, before what is added at random. */
const REST_MIN = 1_000;
const REST_MAX = 60_000;

/** How often the rest is doubled where nobody says how long it is to be. More, and nobody would be there when an outage ends. */
const DOUBLINGS_MAX = 4;

/**
 * Asks until there is an answer, for as long as `patience` lasts. What time does not mend ends it at once, as does a cluster that has never
 * answered.
 */
export async function patiently<T>(
  ask: () => Promise<T>,
  patience: number,
  nodes: { hasAnswered: boolean },
  sleep: (milliseconds: number) => Promise<void>,
): Promise<T> {
  const endsAt = now() + patience;
  for (let denials = 0; ; denials++) {
    try {
      return await ask();
    } catch (error) {
      if (!(error instanceof TollgateError) || !error.isTemporary || !nodes.hasAnswered) throw error;
      if (error.reason === "CLOSED") throw error;
      const told = error.retryAfter ?? REST_MIN * 2 ** Math.min(denials, DOUBLINGS_MAX);
      const rest = Math.min(Math.max(told, REST_MIN), REST_MAX) * (1 + Math.random() / 2);
      if (now() + rest >= endsAt) throw error;
      await sleep(rest);
    }
  }
}
