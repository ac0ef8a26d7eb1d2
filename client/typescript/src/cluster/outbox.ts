// Calls that collect for the next message of a stream.

/** A node takes so many calls, or cancellations, in a message. */
const CALLS_MAX = 1_000;

/** Characters in a message. A node takes 1 MiB, and a character has up to 3 bytes. */
const CHARACTERS_MAX = 250_000;

/**
 * Waiting requests that a node has from one stream at a time. It refuses more than 10,000. A line takes no more places than it leaves free, so other
 * lines always find room, and no line exceeds the 5,000 that a resource takes of one consumer by default. Later requests stay here, in their order.
 */
const WAITING_MAX = 9_000;

/** A call that was not sent yet. */
export interface Outgoing {
  json: () => string;
  /** The line in which it may wait for its turn in the cluster; undefined: it is answered at once. */
  line: string | undefined;
}

/** Requests that wait behind one another. */
interface Line {
  unsent: Map<number, Outgoing>;
  /** How many of them the node has. */
  sent: number;
}

/** Which calls the next message has: cancellations, releases and renewals first, then requests for permits in their order. */
export class Outbox {
  #cancelled: number[] = [];
  readonly #urgent = new Map<number, Outgoing>();
  readonly #prompt = new Map<number, Outgoing>();
  readonly #lines = new Map<string, Line>();
  readonly #unsent = new Set<number>();
  /** Requests of all lines that the node has. */
  #waiting = 0;

  add(id: number, call: Outgoing, isUrgent: boolean): void {
    this.#unsent.add(id);
    if (call.line === undefined) {
      (isUrgent ? this.#urgent : this.#prompt).set(id, call);
      return;
    }
    const line = this.#lines.get(call.line) ?? { unsent: new Map(), sent: 0 };
    this.#lines.set(call.line, line);
    line.unsent.set(id, call);
  }

  /** Forgets a call that was answered or given up. Returns whether it was sent. */
  remove(id: number, name: string | undefined): boolean {
    const wasSent = !this.#unsent.delete(id);
    if (name === undefined) {
      this.#urgent.delete(id);
      this.#prompt.delete(id);
      return wasSent;
    }
    const line = this.#lines.get(name) as Line;
    line.unsent.delete(id);
    if (wasSent) this.#count(line, -1);
    if (line.sent + line.unsent.size === 0) this.#lines.delete(name);
    return wasSent;
  }

  /** Has the node cancel a call. */
  cancel(id: number): void {
    this.#cancelled.push(id);
  }

  /** Whether a call was not sent yet. */
  has(id: number): boolean {
    return this.#unsent.has(id);
  }

  get isEmpty(): boolean {
    return this.#cancelled.length + this.#unsent.size === 0;
  }

  /** The next message, if there is one. */
  next(): string | undefined {
    const parts: string[] = [];
    let characters = 0;
    const take = (queue: Map<number, Outgoing>, line?: Line) => {
      for (const [id, { json }] of queue) {
        const isFull = parts.length >= CALLS_MAX || characters >= CHARACTERS_MAX;
        if (isFull || (line && line.sent >= WAITING_MAX - this.#waiting)) return;
        const part = json();
        parts.push(part);
        characters += part.length;
        if (line) this.#count(line, 1);
        queue.delete(id);
        this.#unsent.delete(id);
      }
    };
    take(this.#urgent);
    take(this.#prompt);
    for (const line of this.#lines.values()) {
      if (this.#unsent.size === 0) break;
      take(line.unsent, line);
    }
    const cancelled = this.#cancelled.splice(0, CALLS_MAX);
    if (parts.length === 0 && cancelled.length === 0) return undefined;
    const ids = cancelled.length > 0 ? `,"cancelled":[${cancelled}]` : "";
    return `{"calls":[${parts}]${ids}}`;
  }

  #count(line: Line, by: number): void {
    line.sent += by;
    this.#waiting += by;
  }
}
