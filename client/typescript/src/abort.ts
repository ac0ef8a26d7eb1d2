// Timers, and waiting that can be aborted.

/** The longest time that a timer can be set to. */
const TIMER_MAX = 2 ** 31 - 1;

/** The callbacks that wait for a signal. One listener calls them all: Node warns of a leak when a signal has more than ten. */
const waiting = new WeakMap<AbortSignal, Set<() => void>>();

/** Calls back when a signal is aborted. Call the returned function at the end: a signal that lives long must not gather callbacks. */
export function onAbort(signal: AbortSignal, callback: () => void): () => void {
  const callbacks = waiting.get(signal) ?? new Set();
  if (!waiting.has(signal)) {
    waiting.set(signal, callbacks);
    const callAll = () => {
      for (const each of [...callbacks]) each();
    };
    signal.addEventListener("abort", callAll, { once: true });
  }
  callbacks.add(callback);
  return () => callbacks.delete(callback);
}

/** Aborts `controller` with any of the signals, until the returned function is called. `AbortSignal.any` would leak in a signal that lives long. */
export function follow(
  controller: Pick<AbortController, "abort">,
  ...signals: (AbortSignal | undefined)[]
): () => void {
  const ends = signals.flatMap((signal) => {
    if (!signal) return [];
    if (signal.aborted) controller.abort(signal.reason);
    return [onAbort(signal, () => controller.abort(signal.reason))];
  });
  return () => {
    for (const end of ends) end();
  };
}

/** A signal that is aborted with any of these, until `end` is called. */
export function anyOf(...signals: (AbortSignal | undefined)[]): { signal: AbortSignal | undefined; end: () => void } {
  const [first, ...others] = signals.filter((signal) => signal !== undefined);
  if (others.length === 0) return { signal: first, end: () => {} };
  const controller = new AbortController();
  return { signal: controller.signal, end: follow(controller, first, ...others) };
}

type SetTimer = (work: () => void, milliseconds: number) => ReturnType<typeof setTimeout>;

/** Waits so many milliseconds, or throws the signal's reason. */
export async function sleep(
  milliseconds: number,
  signal?: AbortSignal,
  setTimer: SetTimer = setTimeout,
): Promise<void> {
  let timer: ReturnType<typeof setTimeout> | undefined;
  const waited = () =>
    new Promise<void>((resolve) => {
      timer = setTimer(resolve, Math.min(milliseconds, TIMER_MAX));
    });
  await unlessAborted(signal, waited).finally(() => clearTimeout(timer));
}

/** The result of `work`, or the signal's reason, whichever is first. */
export async function unlessAborted<T>(signal: AbortSignal | undefined, work: () => Promise<T>): Promise<T> {
  if (!signal) return work();
  signal.throwIfAborted();
  let forget = () => {};
  const aborted = new Promise<never>((_, reject) => {
    forget = onAbort(signal, () => reject(signal.reason));
  });
  return Promise.race([work(), aborted]).finally(() => forget());
}

/** The result of `work`, or undefined when it takes longer. It goes on all the same. */
export async function within<T>(milliseconds: number, work: Promise<T>): Promise<T | undefined> {
  let timer: ReturnType<typeof setTimeout> | undefined;
  const late = new Promise<undefined>((resolve) => {
    timer = setTimeout(resolve, Math.min(milliseconds, TIMER_MAX));
  });
  return Promise.race([work, late]).finally(() => clearTimeout(timer));
}

/** Calls back after so many milliseconds, unless the returned function is called before. `Infinity`: never. */
export function timer(work: () => void, milliseconds: number): () => void {
  // `setTimeout` takes what is too long for 1 ms.
  const set = setTimeout(() => milliseconds <= TIMER_MAX && work(), Math.min(milliseconds, TIMER_MAX));
  return () => clearTimeout(set);
}

/** A timer that does not keep a program running. */
export function backgroundTimer(work: () => void, milliseconds: number): ReturnType<typeof setTimeout> {
  const timer = setTimeout(work, Math.min(Math.max(milliseconds, 0), TIMER_MAX));
  // Browsers and edge runtimes have numbers for timers.
  (timer as unknown as { unref?: () => void }).unref?.();
  return timer;
}
