"""The event loop on which a process talks to its clusters, and how other threads and tasks hand it work.

Leases are renewed there whatever the program is busy with, connections outlive the event loops of the program, and
what nobody waits for any more is still done. A forked child begins with a new one.

Each hand-over between threads costs a system call, and a turn of the interpreter's lock. So work and results are handed over
in batches: one wake-up for all that is there.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import selectors
import threading
from collections import deque
from collections.abc import Callable, Coroutine
from concurrent.futures import Future, ThreadPoolExecutor
from queue import SimpleQueue
from typing import Any, ParamSpec, TypeVar

T = TypeVar("T")
P = ParamSpec("P")


class _Resolver(ThreadPoolExecutor):
    """Looks up names of hosts, also at the end of a program, when Python's threads take no more work."""

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        try:
            return super().submit(fn, *args, **kwargs)
        except RuntimeError:
            done: Future[T] = Future()
            try:
                done.set_result(fn(*args, **kwargs))
            except Exception as error:
                done.set_exception(error)
            return done


class _Job:
    """A coroutine that the engine runs for somebody in another thread. `tell` is called there when it has ended."""

    __slots__ = ("_coroutine", "_error", "_is_cancelled", "_result", "_task", "_tell", "is_done")

    def __init__(self, coroutine: Coroutine[Any, Any, Any], tell: Callable[[], object]) -> None:
        self._coroutine = coroutine
        self._tell = tell
        self._task: asyncio.Task[None] | None = None
        self._result: Any = None
        self._error: BaseException | None = None
        self.is_done = self._is_cancelled = False

    def begin(self) -> None:
        """In the engine's thread."""
        self._task = asyncio.get_running_loop().create_task(self._run())
        _under_way.add(self)

    async def _run(self) -> None:
        # Not by callbacks of the task: each would take the event loop another turn, with its system calls.
        try:
            result = await self._coroutine
            self._result = None if self._is_cancelled else result
        except BaseException as error:
            self._error = error
        finally:
            self.is_done = True
            _under_way.discard(self)
            self._tell()

    def cancel(self) -> None:
        """In the engine's thread, after it was begun. Its result is dropped: the caller's traceback keeps this job, and would
        keep a permit with it."""
        assert self._task is not None
        self._is_cancelled, self._result = True, None
        # A task that is cancelled before its first step never takes it.
        asyncio.get_running_loop().call_soon(self._task.cancel)

    def result(self) -> Any:
        """In any thread, once it is done."""
        if self._error is None:
            return self._result
        try:
            raise self._error
        finally:
            # The traceback has this frame, and would keep all in it.
            self._error = None


# An event loop does not keep the tasks that nobody else refers to.
_under_way: set[_Job] = set()


class _Selector(selectors.DefaultSelector):
    """Looks for events when there is nothing else to do, or after so many turns of the loop. Each look is a system call, and
    gives the interpreter's lock away: a thread that computes then keeps it for 5 ms."""

    TURNS = 16

    def __init__(self) -> None:
        super().__init__()
        self._turns = 0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        self._turns += 1
        if timeout == 0 and self._turns < self.TURNS:
            return []
        self._turns = 0
        return super().select(timeout)


class _Thread:
    """A loop that runs for as long as the process."""

    def __init__(self) -> None:
        self.loop = asyncio.SelectorEventLoop(_Selector())
        self.loop.set_default_executor(_Resolver(4, "tollgate-resolver"))
        self._inbox: deque[Callable[[], object]] = deque()
        self._is_woken = False
        self._done: dict[asyncio.AbstractEventLoop, list[asyncio.Future[None]]] = {}
        threading.Thread(target=self.loop.run_forever, name="tollgate", daemon=True).start()

    def post(self, function: Callable[[], object]) -> None:
        """Has a function called in the engine's thread. From any thread, and from signal handlers."""
        self._inbox.append(function)
        self.loop.call_soon_threadsafe(self._take)

    def post_with_others(self, function: Callable[[], object]) -> None:
        """The same for a task, of which many may come in one turn of their loop: the first of them wakes the engine."""
        self._inbox.append(function)
        if not self._is_woken:
            try:
                self._is_woken = True
                self.loop.call_soon_threadsafe(self._take)
            except BaseException:
                # A signal handler has raised it, and the engine may sleep on.
                self._is_woken = False
                raise

    def _take(self) -> None:
        # What is added from here on wakes it again.
        self._is_woken = False
        while self._inbox:
            self._inbox.popleft()()

    def wake(self, loop: asyncio.AbstractEventLoop, waiter: asyncio.Future[None]) -> None:
        """Wakes a task of another loop, with all others that are done in this turn."""
        if not self._done:
            self.loop.call_soon(self._wake_all)
        self._done.setdefault(loop, []).append(waiter)

    def _wake_all(self) -> None:
        done, self._done = self._done, {}
        for loop, waiters in done.items():
            call_in(loop, _wake, waiters)


def call_in(loop: asyncio.AbstractEventLoop, function: Callable[..., object], *arguments: object) -> None:
    """Has a function called in a loop of the program, unless that is closed: then nobody is left who waits."""
    with contextlib.suppress(RuntimeError):
        loop.call_soon_threadsafe(function, *arguments)


def _wake(waiters: list[asyncio.Future[None]]) -> None:
    for waiter in waiters:
        if not waiter.done():
            waiter.set_result(None)


_starting = threading.Lock()
_thread: _Thread | None = None

# A loop of the parent's must not be collected in a child: closing it would change the parent's, as both share an epoll.
_inherited: list[_Thread | None] = []


def _forked() -> None:
    global _starting, _thread
    _inherited.append(_thread)
    _starting, _thread = threading.Lock(), None


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forked)


def _engine() -> _Thread:
    global _thread
    if _thread is None:
        with _starting:
            _thread = _thread or _Thread()
    return _thread


def is_running() -> bool:
    """Whether the engine of this process has started."""
    return _thread is not None


def post(function: Callable[[], object]) -> None:
    """Has a function called in the engine's thread, which starts when it is first needed."""
    _engine().post(function)


def start(doing: Coroutine[Any, Any, object]) -> None:
    """Has something done that nobody waits for."""
    engine, job = _engine(), _Job(doing, lambda: None)
    (engine.post_with_others if has_loop() else engine.post)(job.begin)


def has_loop() -> bool:
    """Whether an event loop runs in this thread, so that it must not block."""
    return asyncio._get_running_loop() is not None


def wait(doing: Coroutine[Any, Any, T]) -> T:
    """Does something there, and blocks until it is done. An exception in the waiting thread cancels it."""
    engine, done = _engine(), threading.Lock()
    job = _begin(engine, doing, done)
    try:
        done.acquire()
    except BaseException:
        engine.post(job.cancel)
        raise
    result: T = job.result()
    return result


def serve(doing: Coroutine[Any, Any, T], chores: SimpleQueue[Callable[[], object] | None]) -> T:
    """As `wait`, but this thread does the chores that it is given meanwhile."""
    engine, job = _engine(), _Job(doing, lambda: chores.put(None))
    engine.post(job.begin)
    try:
        while (chore := chores.get()) is not None:
            chore()
    except BaseException:
        engine.post(job.cancel)
        raise
    result: T = job.result()
    return result


def entrust(doing: Coroutine[Any, Any, T], patience: float) -> T | None:
    """Has something done that goes on when nobody waits for it any more. None if it takes longer than the patience."""
    if not patience:
        start(doing)
        return None
    done = threading.Lock()
    job = _begin(_engine(), doing, done)
    return job.result() if done.acquire(timeout=patience) else None


def _begin(engine: _Thread, doing: Coroutine[Any, Any, Any], done: threading.Lock) -> _Job:
    done.acquire()
    job = _Job(doing, done.release)
    engine.post(job.begin)
    return job


async def awaiting(doing: Coroutine[Any, Any, T]) -> T:
    """As `wait`, for a task of any other loop."""
    engine = _engine()
    job, waiter = _begin_async(engine, doing)
    try:
        await waiter
    except BaseException:
        engine.post_with_others(job.cancel)
        raise
    result: T = job.result()
    return result


async def entrusting(doing: Coroutine[Any, Any, T], patience: float) -> T | None:
    """As `entrust`, for a task of any other loop."""
    if not patience:
        start(doing)
        return None
    job, waiter = _begin_async(_engine(), doing)
    timer = asyncio.get_running_loop().call_later(patience, _wake, [waiter])
    try:
        await waiter
    finally:
        timer.cancel()
    return job.result() if job.is_done else None


def _begin_async(engine: _Thread, doing: Coroutine[Any, Any, Any]) -> tuple[_Job, asyncio.Future[None]]:
    loop = asyncio.get_running_loop()
    waiter: asyncio.Future[None] = loop.create_future()
    job = _Job(doing, lambda: engine.wake(loop, waiter))
    engine.post_with_others(job.begin)
    return job, waiter
