// Which nodes have a stream that stands. Where none does, as behind a proxy that speaks only HTTP/1.1, calls are requests of their own.
import { backgroundTimer } from "../abort.js";
import { now } from "../clock.js";
import { afterReading } from "../event-loop.js";
import { type Channel, headersOf } from "./exchange.js";
import type { Http2, Http2Session } from "./http2.js";
import type { Nodes } from "./nodes.js";
import { CONTENT_TYPE, PermitStream } from "./stream.js";

/** After a connection that broke or could not be made. */
const BROKEN_FOR = 500;

/**
 * Each connection in a row that accepts no stream doubles that time, up to this. One alone proves nothing: a node that dies or is slow looks like a
 * proxy without HTTP/2.
 */
const REFUSED_FOR_MAX = 60_000;

/** How long a stream may take to stand. A proxy that collects the whole request first never lets it. */
const OPENING_MAX = 10_000;

/** Longer than that it rarely takes, so single requests hold back no longer for it. */
const OPENING_USUAL = 500;

/** How often it is checked whether the token was replaced. A stream has the one with which it was opened. */
const TOKEN_CHECKED_EVERY = 1_000;

/** How much the node may send before it is read: answers to thousands of calls may come at once. */
const WINDOW = 1 << 20;

/** The streams of a client, one to each node that it uses. */
export class Streams {
  readonly #channel: Channel;
  readonly #byNode = new Map<string, PermitStream>();
  #token = "";
  #tokenCheckedAt = Number.NEGATIVE_INFINITY;
  /** Until when no other stream is tried. */
  readonly #restsUntil = new Map<string, number>();
  /** Connections in a row that accepted no stream. */
  readonly #refusals = new Map<string, number>();
  readonly #nodes: Nodes;
  readonly #expect: (isOpening: boolean) => void;

  /** `expect` is called when a stream is being opened, and when it is known whether it stands. */
  constructor(channel: Channel, nodes: Nodes, expect: (isOpening: boolean) => void) {
    this.#channel = channel;
    this.#nodes = nodes;
    this.#expect = expect;
  }

  /** The stream to a node, if it stands. If there is none, one is opened for later calls. */
  standing(node: string): PermitStream | undefined {
    if (this.#channel.http2) this.#checkToken();
    const stream = this.#byNode.get(node) ?? this.#open(node);
    return stream?.isStanding ? stream : undefined;
  }

  /** Takes no more calls, and waits until all answers that are on their way have come. */
  async close(): Promise<void> {
    await Promise.all([...this.#byNode.values()].map((stream) => stream.close()));
  }

  #checkToken(): void {
    if (now() - this.#tokenCheckedAt < TOKEN_CHECKED_EVERY) return;
    this.#tokenCheckedAt = now();
    const token = this.#channel.token();
    if (token !== this.#token) void this.close();
    this.#token = token;
  }

  #open(node: string): PermitStream | undefined {
    const { http2 } = this.#channel;
    if (!http2 || (this.#restsUntil.get(node) ?? 0) > now()) return undefined;
    const headers = headersOf(this.#channel, CONTENT_TYPE);
    const session = connect(http2, node, { ca: this.#channel.ca, settings: { initialWindowSize: WINDOW } });
    if (!session) {
      this.#restsUntil.set(node, Number.POSITIVE_INFINITY);
      return undefined;
    }
    let isOpening = true;
    // In a busy program the node's answer may be there, and not read yet.
    const unlessSettled = (work: () => void, after: number) =>
      backgroundTimer(() => afterReading(() => isOpening && work()), after);
    const timers = [
      unlessSettled(() => session.destroy(), OPENING_MAX),
      unlessSettled(() => this.#expect(false), OPENING_USUAL),
    ];
    const settled = () => {
      isOpening = false;
      for (const timer of timers) clearTimeout(timer);
      this.#expect(false);
    };
    const stream: PermitStream = new PermitStream(node, session, headers, {
      stands: () => {
        this.#nodes.hasAnswered = true;
        settled();
      },
      leader: (address) => this.#nodes.learn(node, address),
      ended: ({ wasConnected, wasAccepted }) => {
        this.#byNode.delete(node);
        const refusals = wasConnected && !wasAccepted ? (this.#refusals.get(node) ?? 0) + 1 : 0;
        this.#refusals.set(node, refusals);
        this.#restsUntil.set(node, now() + Math.min(BROKEN_FOR * 2 ** refusals, REFUSED_FOR_MAX));
        settled();
      },
    });
    this.#byNode.set(node, stream);
    this.#expect(true);
    return stream;
  }
}

/** Edge runtimes have modules of Node that throw at their first use. */
function connect(http2: Http2, ...request: Parameters<Http2["connect"]>): Http2Session | undefined {
  try {
    return http2.connect(...request);
  } catch {
    return undefined;
  }
}
