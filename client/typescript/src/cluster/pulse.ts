// Whether the other side of an HTTP/2 connection still lives.
import { now } from "../clock.js";
import type { Http2Session } from "./http2.js";

/** How long a node may be silent while calls are open. Then it gets a ping, and has as long to answer that. */
const SILENCE_MAX = 5_000;

export class Pulse {
  readonly #session: Http2Session;
  #heardAt = now();
  #pingedAt: number | undefined;

  constructor(session: Http2Session) {
    this.#session = session;
  }

  /** Something has arrived. */
  heard(): void {
    this.#heardAt = now();
    this.#pingedAt = undefined;
  }

  /** Call it now and then. False: the node is silent. */
  check(): boolean {
    const time = now();
    if (this.#pingedAt !== undefined) return time - this.#pingedAt < SILENCE_MAX;
    if (time - this.#heardAt < SILENCE_MAX) return true;
    this.#pingedAt = time;
    this.#session.ping(() => this.heard());
    return true;
  }
}
