// Streams that hold the slot of their call until they have ended: most libraries return when the headers are there, and the vendor may be at work
// for minutes after them.

import { backgroundTimer } from "../abort.js";
import { isObject } from "../check.js";
import { isFetched } from "../permit/answer.js";

/** So much is read ahead, so that a body that nobody reads does not keep a slot. */
const READ_AHEAD = 1 << 20;

/** Slots of streams that were forgotten half read. The stream counts, not its response: people hand on `response.body` alone. */
const forgotten = new FinalizationRegistry<Ended>((ended) => ended(true));

/** A stream has ended, or everybody has forgotten it, and the vendor may still be at work on it. */
type Ended = (isForgotten?: boolean) => void;

/** The streams of Node, and those of vendors' libraries that have events. */
interface EventStream {
  once(event: string, listener: () => void): unknown;
  destroy?: () => void;
  destroyed?: boolean;
  readableEnded?: boolean;
  /** Of a message of HTTP: all of it was received, though perhaps not read. */
  complete?: boolean;
  /** Of any stream of Node: the same. */
  _readableState?: { ended?: boolean };
}

/** A short body that nobody reads has no event when it is complete, so it is looked for: soon, and then less and less often. */
const LOOK_FIRST = 10;
const LOOK_MAX = 1_000;

/**
 * Has `ended` called once when the stream in `value` has ended, broken off or was given up: a response, the stream itself, or an object that has it as
 * `data` or `body`. Returns what the caller is to have instead; undefined: nothing is left to come.
 */
export function untilEndOf<T>(value: T, ended: Ended): { value: T } | undefined {
  if (isFetched(value)) {
    return isOpen(value.body) ? { value: heldResponse(value, ended) as T & Response } : undefined;
  }
  if (!isObject(value)) return undefined;
  if (isOpen(value)) return { value: heldStream(value, ended) as unknown as T };
  if (hasEvents(value)) return watched(value, ended);
  if (isIterated(value)) return { value: heldIterable(value, ended) };
  for (const field of ["data", "body"] as const) {
    const stream = (value as { data?: unknown; body?: unknown })[field];
    // Not by an assignment: the field may have only a getter. A frozen object keeps its stream.
    if (isOpen(stream) && Reflect.defineProperty(value, field, { value: stream, writable: true })) {
      return { value: Object.assign(value, { [field]: heldStream(stream, ended) }) };
    }
    if (hasEvents(stream)) return watched(stream, ended) && { value };
  }
  return undefined;
}

/** Has the vendor stop a response that nobody will read. */
export function discard(value: unknown): void {
  if (!isObject(value)) return;
  const { data, body } = value as { data?: unknown; body?: unknown };
  for (const stream of [value, data, body]) {
    if (isOpen(stream) && !stream.locked) void stream.cancel().catch(() => undefined);
    else if (hasEvents(stream)) stream.destroy?.();
  }
}

const isOpen = (value: unknown): value is ReadableStream<Uint8Array> =>
  value instanceof ReadableStream && !value.locked;

function hasEvents(value: unknown): value is EventStream {
  const { once, pipe, controller } = (isObject(value) ? value : {}) as Record<string, unknown>;
  return typeof once === "function" && (typeof pipe === "function" || controller instanceof AbortController);
}

/** A generator, or the answer of a model as it comes. Lists that fetch their next page by themselves can be iterated as well, and are complete. */
function isIterated(value: object): value is AsyncIterable<unknown> {
  const { controller, [Symbol.asyncIterator]: iterate } = value as Record<string | symbol, unknown>;
  const isGenerator = Object.prototype.toString.call(value) === "[object AsyncGenerator]";
  return typeof iterate === "function" && (isGenerator || controller instanceof AbortController);
}

const isComplete = (stream: EventStream): boolean =>
  Boolean(stream.readableEnded || stream.destroyed || stream.complete || stream._readableState?.ended);

function watched<T extends EventStream>(stream: T, ended: Ended): { value: T } | undefined {
  if (isComplete(stream)) return undefined;
  for (const event of ["end", "close", "abort"]) stream.once(event, () => ended());
  forgotten.register(stream, ended);
  look(new WeakRef(stream), ended, LOOK_FIRST);
  return { value: stream };
}

function look(watched: WeakRef<EventStream>, ended: Ended, pause: number): void {
  backgroundTimer(() => {
    const stream = watched.deref();
    if (!stream || isComplete(stream)) ended(!stream);
    else look(watched, ended, Math.min(pause * 2, LOOK_MAX));
  }, pause);
}

function heldIterable<T extends AsyncIterable<unknown>>(values: T, ended: Ended): T {
  const iterate = values[Symbol.asyncIterator].bind(values);
  async function* held() {
    try {
      yield* { [Symbol.asyncIterator]: iterate };
    } finally {
      ended();
    }
  }
  Object.defineProperty(values, Symbol.asyncIterator, { value: held, configurable: true });
  forgotten.register(values, ended);
  return values;
}

function heldStream(stream: ReadableStream<Uint8Array>, ended: Ended): ReadableStream<Uint8Array> {
  const reader = stream.getReader();
  // A call that is aborted or breaks off has ended, also while nobody reads it.
  reader.closed.catch(() => ended());
  const source = {
    async pull(controller: ReadableStreamDefaultController<Uint8Array>) {
      try {
        const { done, value } = await reader.read();
        if (!done) return controller.enqueue(value);
        controller.close();
      } catch (error) {
        controller.error(error);
      }
      ended();
    },
    cancel(reason: unknown) {
      ended();
      return reader.cancel(reason);
    },
  };
  // Some edge runtimes have no ByteLengthQueuingStrategy.
  const held = new ReadableStream(source, { highWaterMark: READ_AHEAD, size: (chunk) => chunk?.byteLength ?? 1 });
  forgotten.register(held, () => {
    ended(true);
    void reader.cancel().catch(() => undefined);
  });
  return held;
}

function heldResponse(response: Response, ended: Ended): Response {
  const { status, statusText, headers } = response;
  const body = heldStream(response.body as ReadableStream<Uint8Array>, ended);
  const held = new (response.constructor as typeof Response)(body, { status, statusText, headers });
  // A constructor cannot set these.
  for (const field of ["url", "redirected", "type"] as const) {
    Object.defineProperty(held, field, { value: response[field] });
  }
  return held;
}
