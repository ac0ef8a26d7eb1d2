// Permits to call rate-limited APIs. The functions here use a client of the nodes in `TOLLGATE_NODES`.
import type { FetchOptions } from "./call/fetch.js";
import type { CallOptions } from "./call/options.js";
import type { Work } from "./call/try.js";
import { Client } from "./client.js";
import type { Permit } from "./permit/permit.js";
import type { PermitOptions } from "./permit/request.js";

export { Batch, type BatchOptions, type SendBatch } from "./bulk/batch.js";
export type { DeadLetter, PipelineOptions, Progress, TaskWork } from "./bulk/tasks.js";
export type { FetchOptions } from "./call/fetch.js";
export type { CallOptions } from "./call/options.js";
export type { Retries } from "./call/retries.js";
export type { Invalidated, ShareOptions } from "./call/share.js";
export type { Work } from "./call/try.js";
export type { Match, Provider, WaterfallOptions } from "./call/waterfall.js";
export { Client, type ClientOptions } from "./client.js";
export {
  type CallScope,
  Conflict,
  Denied,
  type ExhaustedLimit,
  InvalidRequest,
  LeaseLost,
  Limited,
  MadeBefore,
  NotFound,
  OutcomeUnknown,
  TimedOut,
  TollgateError,
  Unavailable,
  type Violation,
} from "./errors.js";
export type { AnswerDetails, ResponseLike } from "./permit/answer.js";
export type { Outcome } from "./permit/outcome.js";
export { Permit, type ReleaseOptions, type Slot, type Usage } from "./permit/permit.js";
export type { Spent, Understood } from "./permit/release.js";
export type { Alternative, PermitOptions, Priority } from "./permit/request.js";
export { MemoryStore, PostgresStore, RedisStore, type ResultStore } from "./store.js";
export type { WorkReport } from "./unreported-work.js";

let shared: Client | undefined;

/** The client that the functions of this module use. It is made when it is first needed. */
export function defaultClient(): Client {
  shared ??= new Client();
  return shared;
}

/** See {@link Client.permit}. */
export const permit = async (resource: string, options?: PermitOptions): Promise<Permit> =>
  defaultClient().permit(resource, options);

/** See {@link Client.call}. */
export function call<T>(resource: string, work: Work<T>): Promise<T>;
export function call<T>(resource: string, options: CallOptions, work: Work<T>): Promise<T>;
export async function call<T>(resource: string, options: CallOptions | Work<T>, work?: Work<T>): Promise<T> {
  return defaultClient().call(resource, options as CallOptions, work as Work<T>);
}

/** See {@link Client.fetch}. */
export const fetch = (resource: string, options?: FetchOptions): typeof globalThis.fetch =>
  defaultClient().fetch(resource, options);

/** See {@link Client.close}. */
export const close = (): Promise<void> => defaultClient().close();
