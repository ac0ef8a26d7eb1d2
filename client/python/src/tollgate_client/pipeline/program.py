"""Where a pipeline runs the functions of its user."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable
from concurrent.futures import Executor, Future
from queue import SimpleQueue
from typing import Any, Protocol

from tollgate_client.call import Done
from tollgate_client.steps import Steps, drive, drive_async


class Program(Protocol):
    """Where the user's functions run."""

    async def do(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Calls a function."""

    async def read(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Calls a function that takes or looks at a task, where `run` was called: a cursor may belong to that thread."""

    async def take(self, steps: Steps[Done]) -> Done:
        """Makes a call."""

    def interrupt(self, taking: asyncio.Task[None] | None) -> None:
        """Ends the wait for another task of the stream, if none can be lost by that."""


class OnThreads:
    """For functions that block."""

    def __init__(self, threads: Executor) -> None:
        self._threads = threads
        self.chores: SimpleQueue[Callable[[], object] | None] = SimpleQueue()
        """For the thread that has called `run`."""

    async def read(self, function: Callable[..., Any], *arguments: Any) -> Any:
        done: Future[Any] = Future()

        def chore() -> None:
            try:
                done.set_result(function(*arguments))
            except Exception as error:
                done.set_exception(error)

        done.set_running_or_notify_cancel()
        self.chores.put(chore)
        return await asyncio.wrap_future(done)

    async def do(self, function: Callable[..., Any], *arguments: Any) -> Any:
        return await asyncio.get_running_loop().run_in_executor(self._threads, function, *arguments)

    async def take(self, steps: Steps[Done]) -> Done:
        return await asyncio.get_running_loop().run_in_executor(self._threads, drive, steps)

    def interrupt(self, taking: asyncio.Task[None] | None) -> None:
        """A thread takes its task all the same."""


class InLoop:
    """For functions that are awaited."""

    async def do(self, function: Callable[..., Any], *arguments: Any) -> Any:
        done = function(*arguments)
        return await done if inspect.isawaitable(done) else done

    async def read(self, function: Callable[..., Any], *arguments: Any) -> Any:
        return function(*arguments)

    async def take(self, steps: Steps[Done]) -> Done:
        return await drive_async(steps)

    def interrupt(self, taking: asyncio.Task[None] | None) -> None:
        if taking is not None:
            taking.cancel()
