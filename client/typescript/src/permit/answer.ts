// What a vendor answered, as far as it speaks of limits. The cluster knows what it means.

import { within } from "../abort.js";
import { isObject } from "../check.js";
import { type Feedback, toBase64 } from "../wire.js";

/** Headers that are passed on, at most, and the bytes of their names and values. */
const HEADERS_MAX = 32;
const HEADERS_BYTES_MAX = 4_096;

/** Bytes of a body that is passed on. A larger one does not say that a limit was exceeded. */
const BODY_BYTES_MAX = 8_192;

/** How long a body may take, after its headers. */
const BODY_PATIENCE = 1_000;

/** What vendors' names for headers that speak of limits have in common. */
const MARKS = /retry-after|limit|requests-left|quota|usage|remaining|reset/;

/** The headers of `fetch`, or of libraries such as axios. */
export type HeadersLike =
  | { forEach(callback: (value: string, name: string) => void): void }
  | Record<string, string | string[] | number | undefined>;

/** A response of `fetch`, or of libraries such as axios (`data`) and those of OpenAI and Anthropic (`error`). */
export interface ResponseLike {
  status: number;
  headers?: HeadersLike;
  data?: unknown;
  error?: unknown;
}

/** What else you know of a vendor's answer. */
export interface AnswerDetails {
  /** Its body, where the vendor says there that it refuses the call. Those of errors are read without it. Over 8 KiB it is left out. */
  body?: string | Uint8Array | object | undefined;
  /** The error code in the body, if you have read it. */
  errorCode?: string | undefined;
}

/** What a vendor answered. */
export interface Answer extends AnswerDetails {
  status: number;
  headers: Record<string, string>;
}

/** The status of what looks like a response: a `Response`, or what axios, ky and vendors' own libraries return, or undici and got (`statusCode`). */
export function statusOf(value: unknown): number | undefined {
  const { status, statusCode } = (isObject(value) ? value : {}) as { status?: unknown; statusCode?: unknown };
  const code = typeof status === "number" ? status : statusCode;
  return Number.isInteger(code) && (code as number) >= 100 && (code as number) <= 599 ? (code as number) : undefined;
}

export const isResponse = (value: unknown): value is ResponseLike => statusOf(value) !== undefined;

/** A response of `fetch`, also of another one than the platform's, such as that of the package undici. */
export function isFetched(value: unknown): value is Response {
  if (value instanceof Response) return true;
  const isNamed = Object.prototype.toString.call(value) === "[object Response]";
  return isNamed && (value as Response).body instanceof ReadableStream;
}

/**
 * Reads the body of an error as well, or any if that is wanted, from a copy: the response stays as it is. Undefined: it is no response. Some
 * libraries return nothing for a 204.
 */
export async function readAnswer(
  response: unknown,
  details: AnswerDetails = {},
  readBody = false,
): Promise<Answer | undefined> {
  const status = statusOf(response);
  if (status === undefined) return undefined;
  const headers = marked((response as ResponseLike).headers ?? {});
  const isWanted = (status >= 400 || readBody) && !details.errorCode;
  const body = details.body ?? (isWanted ? await bodyOf(response as ResponseLike) : undefined);
  return { status, headers, errorCode: details.errorCode, body };
}

async function bodyOf(response: ResponseLike): Promise<Uint8Array | object | string | undefined> {
  if (isFetched(response)) {
    // Somebody else reads it, or has read it.
    if (response.bodyUsed || !response.body || response.body.locked) return undefined;
    const copy = response.clone().body as ReadableStream<Uint8Array>;
    return within(BODY_PATIENCE, firstBytes(copy));
  }
  const body = response.data ?? response.error;
  return typeof body === "string" || isData(body) ? body : undefined;
}

/** Bytes, or an object that was made of JSON. A stream must not be read here: it is its caller's. */
function isData(value: unknown): value is object {
  if (!isObject(value)) return false;
  const prototype = Object.getPrototypeOf(value);
  const isPlain = prototype === null || Object.getPrototypeOf(prototype) === null;
  return value instanceof Uint8Array || Array.isArray(value) || isPlain;
}

/** All of a small body; nothing of a large one, or of one that breaks off. */
async function firstBytes(stream: ReadableStream<Uint8Array>): Promise<Uint8Array | undefined> {
  const reader = stream.getReader();
  const bytes: number[] = [];
  try {
    for (let next = await reader.read(); !next.done; next = await reader.read()) {
      if (bytes.length + next.value.length > BODY_BYTES_MAX) {
        // Done only when the response itself is: nobody waits for that here.
        void reader.cancel().catch(() => undefined);
        return undefined;
      }
      bytes.push(...next.value);
    }
    return Uint8Array.from(bytes);
  } catch {
    return undefined;
  }
}

/** The headers that may speak of limits. What says to wait comes first, as it must fit in any case. */
function marked(headers: HeadersLike): Record<string, string> {
  const all: [string, string][] = [];
  const add = (value: unknown, name: string) => {
    const lower = name.toLowerCase();
    if (value !== undefined && (lower === "date" || MARKS.test(lower))) all.push([lower, String(value)]);
  };
  if (typeof headers.forEach === "function") (headers as Headers).forEach(add);
  else for (const [name, value] of Object.entries(headers)) add(value, name);
  const isWait = ([name]: [string, string]) => (name.startsWith("retry-after") ? 0 : 1);
  all.sort((one, other) => isWait(one) - isWait(other));
  // A date only says from when on the times in other headers count.
  const wanted = all.some(([name]) => name !== "date") ? all : [];
  let bytes = 0;
  const fitting = wanted.filter(([name, value]) => {
    const size = new TextEncoder().encode(name + value).length;
    if (bytes + size > HEADERS_BYTES_MAX) return false;
    bytes += size;
    return true;
  });
  return Object.fromEntries(fitting.slice(0, HEADERS_MAX));
}

/** As the cluster takes it. `vendor` names the preset that reads it. */
export function toFeedback(answer: Answer, vendor = ""): Feedback {
  const { status, headers, errorCode, body } = answer;
  const bytes = body === undefined ? new Uint8Array() : toBytes(body);
  return {
    status,
    headers,
    ...(errorCode && { errorCode: cut(String(errorCode)) }),
    ...(vendor && { vendor }),
    ...(bytes.length > 0 && bytes.length <= BODY_BYTES_MAX && { body: toBase64(bytes) }),
  };
}

function toBytes(body: string | Uint8Array | object): Uint8Array {
  if (body instanceof Uint8Array) return body;
  try {
    return new TextEncoder().encode(typeof body === "string" ? body : JSON.stringify(body));
  } catch {
    // It refers to itself, or has what JSON does not have.
    return new Uint8Array();
  }
}

/**
 * What `Retry-After` says in HTTP's two forms, in milliseconds; of several, as a proxy may add its own, the longest. Dates are by the vendor's
 * clock, if it tells that: this one may be wrong.
 */
export function retryAfter({ headers }: Answer): number | undefined {
  const parts = headers["retry-after"]?.split(",").map((part) => part.trim()) ?? [];
  const seconds = parts.filter((part) => /^\d+(\.\d+)?$/.test(part)).map((part) => Number(part) * 1_000);
  // A date has a comma of its own.
  const answeredAt = Date.parse(headers.date ?? "") || Date.now();
  const dates = parts.slice(1).map((part, index) => Date.parse(`${parts[index]}, ${part}`) - answeredAt);
  const waits = [...seconds, ...dates.filter((wait) => !Number.isNaN(wait)).map((wait) => Math.max(0, wait))];
  return waits.length > 0 ? Math.max(...waits) : undefined;
}

/** The cluster takes error codes of 200 bytes. A character that is cut in two becomes one of three bytes. */
const cut = (code: string): string => new TextDecoder().decode(new TextEncoder().encode(code).subarray(0, 197));
