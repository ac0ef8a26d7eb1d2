// What was granted to a request whose answer nobody has heard is given back.
import { sleep } from "../abort.js";
import type { Caller } from "../cluster/caller.js";
import type { Holdings } from "../holdings.js";
import type { AcquireResponse } from "../wire.js";
import { release } from "./release.js";
import type { AcquireRequest } from "./request.js";

/** Requests that are asked about together. */
const BATCH_MAX = 100;

/** How long it is tried: a slot is held for a minute where a resource says nothing else. */
const DEADLINE = 60_000;

/** By then every node has noticed that a caller has gone. */
const SECOND_LOOK_AFTER = 1_000;

/** A request that was given up, and the number of its next try. */
interface Unheard {
  request: AcquireRequest;
  attempt: number;
}

/** Requests that were given up and may have been granted, because the answer was on its way or was lost with a connection. */
export class UnheardRequests {
  readonly #caller: Caller;
  readonly #holdings: Holdings;
  readonly #pending: Unheard[] = [];
  #isAsking = false;

  constructor(caller: Caller, holdings: Holdings) {
    this.#caller = caller;
    this.#holdings = holdings;
  }

  /** Asks once more by the request id, after so many tries: the answer is the permit that was granted, if one was. Then it ends. */
  giveBack(request: AcquireRequest, tries: number): void {
    this.#pending.push({ request, attempt: tries + 1 });
    if (this.#isAsking) return;
    this.#isAsking = true;
    void this.#holdings.run(this.#giveAllBack());
  }

  async #giveAllBack(): Promise<void> {
    try {
      // A crowd that gives up together is asked about together.
      while (this.#pending.length > 0) {
        const unsettled = await this.#lookFor(this.#pending.splice(0, BATCH_MAX));
        if (unsettled.length > 0) void this.#holdings.run(this.#lookAgain(unsettled));
      }
    } finally {
      this.#isAsking = false;
    }
  }

  /** The question takes another connection than the request and its hang-up, so the request can be granted after the question was answered. */
  async #lookAgain(unsettled: Unheard[]): Promise<void> {
    await sleep(SECOND_LOOK_AFTER);
    await this.#lookFor(unsettled.map(({ request, attempt }) => ({ request, attempt: attempt + 1 })));
  }

  /** Ends the permits that these requests have. Returns those that may still be granted one: a new permit means that the question came first. */
  async #lookFor(requests: Unheard[]): Promise<Unheard[]> {
    const responses = await this.#ask(requests).catch(() => []);
    for (const response of responses) {
      const permitId = response?.granted?.permitId;
      if (permitId) void this.#holdings.run(release(this.#caller, permitId, { outcome: "not-sent" }, DEADLINE));
    }
    return requests.filter((_, index) => responses[index] && !responses[index].granted?.replayed);
  }

  async #ask(requests: Unheard[]): Promise<(AcquireResponse | undefined)[]> {
    const messages = requests.map(({ request, attempt }) => ({ ...request, attempt }));
    const terms = { deadline: DEADLINE, inBackground: true };
    if (messages.some(({ coalesceKey }) => coalesceKey)) {
      // The API takes one whose call others may make only by itself.
      const method = "PermitService/AcquirePermit";
      const asked = messages.map((message) =>
        this.#caller
          .call<AcquireResponse>({ ...terms, method, message: () => message })
          .then((answer) => answer.message),
      );
      return Promise.all(asked.map((response) => response.catch(() => undefined)));
    }
    const method = "PermitService/AcquirePermits";
    const message = () => ({ requests: messages });
    const answer = await this.#caller.call<{ results?: { response?: AcquireResponse }[] }>({
      ...terms,
      method,
      message,
    });
    return (answer.message.results ?? []).map(({ response }) => response);
  }
}
