// The end of a client, after which it can be used anew.
import { TollgateError } from "./errors.js";
import { ownTurn } from "./event-loop.js";

/** Whether an error says that the client was closed. */
export const isClosed = (error: unknown): boolean => error instanceof TollgateError && error.reason === "CLOSED";

export class Lifetime {
  #stop = new AbortController();
  #closing: Promise<void> | undefined;

  /** Aborted when the client is closed. */
  get signal(): AbortSignal {
    return this.#stop.signal;
  }

  /** Waits for the end of a close: a program that ends would never release a permit that it is granted meanwhile. */
  async ready(): Promise<void> {
    while (this.#closing) await this.#closing;
  }

  /** Throws `CLOSED` after the end of the close, if there was one since `signal` was taken. */
  async throwIfClosed(signal: AbortSignal): Promise<void> {
    if (!signal.aborted) return;
    await this.ready();
    throw signal.reason;
  }

  /**
   * Ends all that waits for the cluster, and then does `work`. The callers learn it afterwards, and in a later turn of the event loop: a program that
   * calls `process.exit()` after the close has ended by then, and one that handles no errors is not stopped by them too early.
   */
  async close(work: () => Promise<void>): Promise<void> {
    await this.ready();
    let end = () => {};
    this.#closing = new Promise((resolve) => {
      end = resolve;
    });
    const stop = this.#stop;
    this.#stop = new AbortController();
    stop.abort(new TollgateError("CLOSED", "the client was closed while this request waited", { isTemporary: true }));
    try {
      await work();
    } finally {
      void ownTurn().then(() => {
        this.#closing = undefined;
        end();
      });
    }
  }
}
