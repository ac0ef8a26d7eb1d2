// The outcome of a call, as far as it affects limits and retries.

import { isObject } from "../check.js";
import { isNotConnected, systemCode } from "../cluster/fault.js";
import { type Answer, isResponse, type ResponseLike, readAnswer } from "../permit/answer.js";
import { type Outcome, outcomeOf } from "../permit/outcome.js";
import type { Permit } from "../permit/permit.js";

/**
 * `answered`: the vendor did, whatever it said. `served`: the call gave something back that tells no status. `unanswered`: no answer in time,
 * or a connection that broke, so the vendor may have carried it out. `not-connected`: no connection could be made, to the vendor or to
 * where it has sent the caller. `unreached`: the same where there are no redirects, so the vendor has seen nothing. `failed`: something
 * else than the vendor did, such as this program in reading the answer.
 */
export type Observation =
  { kind: "answered"; answer: Answer } | { kind: "served" | "unanswered" | "not-connected" | "unreached" | "failed" };

/** Connections that broke: https://nodejs.org/api/errors.html and undici's own. */
const BROKEN =
  /^(ECONNRESET|ECONNABORTED|EPIPE|ETIMEDOUT|ERR_NETWORK|ERR_STREAM_PREMATURE_CLOSE|UND_ERR_|ConnectionClosed)/;

/** How the `fetch` of Node, Deno, browsers and React Native begins its messages. A mistake in the program is a TypeError, too. */
const FETCH_FAILED =
  /^(fetch failed|error sending request|failed to fetch|networkerror |network (error|connection|request)|load failed)/i;

/** Of what a call returned. What {@link Permit.answered} was given goes first. */
export async function observeValue(value: unknown, permit: Permit, readBody: boolean): Promise<Observation> {
  const answer = (await permit.told.answer) ?? (await readAnswer(value, {}, readBody));
  return answer ? { kind: "answered", answer } : { kind: "served" };
}

/** Of what a call threw. */
export async function observeError(error: unknown, permit: Permit, followsRedirects: boolean): Promise<Observation> {
  const answer = (await permit.told.answer) ?? (await readAnswer(responseOf(error)));
  if (answer) return { kind: "answered", answer };
  if (isNotConnected(error)) return { kind: followsRedirects ? "not-connected" : "unreached" };
  return { kind: isBroken(error) ? "unanswered" : "failed" };
}

/** The errors of axios, ky and others have the response; those of vendors' own libraries are like one. */
export function responseOf(error: unknown): ResponseLike | undefined {
  const { response } = (isObject(error) ? error : {}) as { response?: unknown };
  return isResponse(response) ? response : isResponse(error) ? error : undefined;
}

function isBroken(error: unknown): boolean {
  if (BROKEN.test(systemCode(error) ?? "")) return true;
  if (!(error instanceof Error)) return false;
  const isOfFetch = error instanceof TypeError && FETCH_FAILED.test(error.message);
  return isOfFetch || error.name === "TimeoutError" || error.name === "AbortError";
}

/** In the words of the cluster. */
export function outcomeFor(observation: Observation): Outcome {
  switch (observation.kind) {
    case "answered":
      return outcomeOf(observation.answer.status);
    case "served":
      return "ok";
    case "unanswered":
      return "timeout";
    case "not-connected":
    case "unreached":
      return "server-error";
    case "failed":
      // It says nothing of the vendor, neither good nor bad.
      return "unknown";
  }
}
