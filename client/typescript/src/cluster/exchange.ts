// One request to one node, by Connect's unary protocol: https://connectrpc.com/docs/protocol
import { follow } from "../abort.js";
import { afterReading } from "../event-loop.js";
import { type ConnectError, Fault } from "./fault.js";
import type { Http2 } from "./http2.js";
import type { Send } from "./requests.js";
import type { Threads } from "./threads.js";

/** How a node is spoken to. */
export interface Channel {
  send: Send;
  /** The same for addresses that may never answer: `fetch` goes on connecting for 10 s after it was aborted, and keeps the program running. */
  probe?: Send | undefined;
  /** Empty: none. */
  token: () => string;
  /** Undefined: the platform has none, or the caller makes requests in a way of its own. */
  http2?: Http2 | undefined;
  /** What starts a thread for {@link Standstill}. Undefined: as for HTTP/2. */
  threads?: Threads | undefined;
  /** The authorities of the nodes' certificates; undefined: those that the platform trusts. */
  ca?: string | undefined;
}

/** What is asked. */
export interface Question<T = unknown> {
  /** Service and method, such as `PermitService/AcquirePermit`. */
  method: string;
  /** Made when it is sent, as it says how long the request has waited. */
  message: () => object;
  /** Milliseconds until an answer is not waited for any more. */
  timeout: number;
  /** The line in which the cluster may hold it back; undefined: it is answered at once. */
  line?: string | undefined;
  /** Tries that were made before. */
  triesBefore?: number;
  signal?: AbortSignal | undefined;
  /** Takes an answer that was on its way when the caller gave up. Only a stream can tell. */
  unwanted?: ((message: T) => void) | undefined;
}

/** An answer, and where the leader is, if the node says so. */
export interface Reply<T> {
  message: T;
  leader: string | null;
}

/** The headers of a call. The token is read anew for each, since tokens are replaced while programs run. */
export function headersOf(channel: Pick<Channel, "token">, type: string): Record<string, string> {
  const token = channel.token();
  return {
    "content-type": type,
    "connect-protocol-version": "1",
    ...(token && { authorization: `Bearer ${token}` }),
  };
}

/** Asks a node. Fails with a {@link Fault} that may name the leader, or with the reason of the caller's signal. */
export async function exchange<T>(channel: Channel, node: string, question: Question<T>): Promise<Reply<T>> {
  const { method, message, timeout, triesBefore = 0, signal } = question;
  const headers = headersOf(channel, "application/json");
  headers["connect-timeout-ms"] = String(Math.max(1, Math.ceil(timeout)));
  if (triesBefore > 0) headers["grpc-previous-rpc-attempts"] = String(triesBefore);
  const body = JSON.stringify(message());

  const controller = new AbortController();
  const unfollow = follow(controller, signal);
  const giveUp = () => controller.abort(new Error(`no answer within ${Math.round(timeout)} ms`));
  const timer = setTimeout(() => afterReading(giveUp), timeout);
  try {
    const request = { method: "POST", headers, body, signal: controller.signal };
    const response = await channel.send(`${node}/tollgate.v1.${method}`, request);
    const text = await response.text();
    const leader = response.headers.get("tollgate-leader");
    const answer = parse(text);
    if (!response.ok) {
      // What is no JSON comes from something that stands before the node, or from another service.
      throw new Failure(Fault.ofNode(node, response.status, answer ?? { message: text.slice(0, 200) }), leader);
    }
    if (answer) return { message: answer as T, leader };
    throw new Failure(Fault.ofStranger(node, `it answers with ${JSON.stringify(text.slice(0, 50))}`), null);
  } catch (error) {
    signal?.throwIfAborted();
    if (error instanceof Failure) throw error;
    throw new Failure(Fault.ofNetwork(node, controller.signal.aborted ? controller.signal.reason : error), null);
  } finally {
    clearTimeout(timer);
    unfollow();
  }
}

/** Whether a node gives any answer. */
export async function answers(channel: Channel, node: string, timeout: number): Promise<boolean> {
  try {
    await exchange(channel, node, {
      method: "ClusterService/GetCluster",
      message: () => ({}),
      timeout,
    });
    return true;
  } catch (error) {
    return error instanceof Failure && error.fault.reason !== "";
  }
}

/** No answer, or one that is an error. */
export class Failure extends Error {
  constructor(
    readonly fault: Fault,
    readonly leader: string | null,
  ) {
    super(fault.message);
  }
}

function parse(text: string): ConnectError | undefined {
  try {
    const value = JSON.parse(text);
    return value instanceof Object ? value : undefined;
  } catch {
    return undefined;
  }
}
