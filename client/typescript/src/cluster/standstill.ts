// Requests that are answered while the event loop stands still, by a thread of their own. A program that computes all the time reads its answers
// between two computations, when the time of a permit in them is over: it would never have one that it can use.

import { now } from "../clock.js";
import { type Channel, headersOf } from "./exchange.js";
import type { Nodes } from "./nodes.js";
import type { Port, Threads } from "./threads.js";

/** How long the event loop may stand still for an answer. The program that needs this blocks it for longer by itself. */
const STANDSTILL_MAX = 250;

/** The period in which it stands still for about that long in all. Many late permits in a row would stop releases, renewals and calls for seconds. */
const PERIOD = 1_000;

/** How long a node has for each of the calls. */
const TIMEOUT = 150;

/** Makes requests one after the other, and gives back the answer to the last, or nothing. A text, so that bundlers leave it alone. */
const THREAD = `
const { port, flag, ca } = require("node:worker_threads").workerData;
const agents = new Map();
const send = ({ url, headers, body }) => new Promise((resolve) => {
  const name = url.startsWith("https:") ? "node:https" : "node:http";
  const library = require(name);
  if (!agents.has(name)) agents.set(name, new library.Agent({ keepAlive: true, ca }));
  const read = (response) => {
    let text = "";
    response.setEncoding("utf8").on("data", (piece) => { text += piece; });
    response.on("end", () => resolve(response.statusCode === 200 ? text : ""));
  };
  library.request(url, { method: "POST", headers, agent: agents.get(name) }, read).on("error", () => resolve("")).end(body);
});
port.on("message", async (requests) => {
  let answer = "";
  for (const request of requests) answer = await send(request);
  port.postMessage(answer);
  Atomics.store(flag, 0, 1);
  Atomics.notify(flag, 0);
});`;

/** Starts its thread when it is first needed. */
export class Standstill {
  readonly #channel: Channel;
  readonly #nodes: Nodes;
  #thread: { port: Port; flag: Int32Array } | undefined;
  /** Takes the answer that was too late to be waited for, which is the next one. */
  #late: ((text: string) => void) | undefined;

  #period = { endsAt: 0, stoodStill: 0 };

  constructor(channel: Channel, nodes: Nodes) {
    this.#channel = channel;
    this.#nodes = nodes;
  }

  /** Makes calls one after the other, and returns the answer to the last. Undefined: there was none in time, and `late` takes it. */
  call<T>(calls: { method: string; message: object }[], late: (message: T) => void): T | undefined {
    const { threads } = this.#channel;
    // Without threads, or while one is still at work, programs do without it.
    if (!threads || this.#late) return undefined;
    if (now() >= this.#period.endsAt) this.#period = { endsAt: now() + PERIOD, stoodStill: 0 };
    if (this.#period.stoodStill >= STANDSTILL_MAX) return undefined;
    const node = this.#nodes.pick();
    const headers = { ...headersOf(this.#channel, "application/json"), "connect-timeout-ms": String(TIMEOUT) };
    const toRequest = ({ method, message }: { method: string; message: object }) => {
      return { url: `${node}/tollgate.v1.${method}`, headers, body: JSON.stringify(message) };
    };
    this.#thread ??= this.#start(threads);
    if (!this.#thread) return undefined;
    const { port, flag } = this.#thread;
    Atomics.store(flag, 0, 0);
    port.postMessage(calls.map(toRequest));
    const began = now();
    Atomics.wait(flag, 0, 0, STANDSTILL_MAX);
    this.#period.stoodStill += now() - began;
    const answer = threads.receiveMessageOnPort(port);
    if (answer) return answer.message ? (JSON.parse(answer.message) as T) : undefined;
    this.#late = (text) => text && late(JSON.parse(text) as T);
    return undefined;
  }

  #start(threads: Threads): { port: Port; flag: Int32Array } | undefined {
    const { port1, port2 } = new threads.MessageChannel();
    const flag = new Int32Array(new SharedArrayBuffer(4));
    const workerData = { port: port2, flag, ca: this.#channel.ca };
    try {
      const thread = new threads.Worker(THREAD, { eval: true, workerData, transferList: [port2] });
      thread.on("error", () => {});
      thread.unref();
    } catch {
      // Node may run with a permission model that allows none.
      return undefined;
    }
    port1.on("message", (text) => {
      this.#late?.(text);
      this.#late = undefined;
    });
    port1.unref();
    return { port: port1, flag };
  }
}
