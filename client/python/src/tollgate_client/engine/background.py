"""What goes on beside the calls that somebody waits for, and what the cluster is to have back before the program ends."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Coroutine, Iterator
from typing import Any, Protocol, TypeVar

from tollgate_client import clock
from tollgate_client.errors import Stopped

T = TypeVar("T")

# How long a request that cannot wait for its turn waits for what was given back before it.
RETURNED_WITHIN = 1.0


class Debt(Protocol):
    """What the cluster is to have back, or to hear, when the program ends."""

    def settle_now(self) -> None:
        """Does it in the background."""


class Background:
    """For the engine's loop only."""

    def __init__(self) -> None:
        self.debts: set[Debt] = set()
        self.is_ending = False
        """The program has ended."""
        self.closes = 0
        """How often the client was closed. A request that was made before a close does not begin after it."""
        self.waiting: set[asyncio.Task[Any]] = set()
        """Callers that wait for a permit, or to ask for one."""
        self._tasks: set[asyncio.Task[Any]] = set()
        self._returns: dict[str, set[asyncio.Task[Any]]] = {}

    async def unless_closed(self, waiting: Coroutine[Any, Any, T]) -> T:
        """Waits for something, unless the client is closed meanwhile: then it raises `Stopped`."""
        task = asyncio.current_task()
        assert task is not None
        self.waiting.add(task)
        try:
            return await waiting
        except asyncio.CancelledError:
            if task in self.waiting:
                raise
            if self.is_ending:
                # Threads that wait are not woken when the program has ended.
                await asyncio.get_running_loop().create_future()
            raise Stopped("the client was closed") from None
        finally:
            self.waiting.discard(task)

    def check_open(self, closes: int) -> None:
        """Raises `Stopped` if the client was closed since `closes` was read, while the caller was between two waits."""
        if closes != self.closes:
            raise Stopped("the client was closed")

    async def pause(self, seconds: float, closes: int | None = None) -> None:
        """Waits before a permit is asked for again, unless the client is closed meanwhile."""
        if closes is not None:
            self.check_open(closes)
        await self.unless_closed(asyncio.sleep(seconds))

    def spawn(self, doing: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Does something that nobody need wait for; `idle` does."""
        task = asyncio.get_running_loop().create_task(doing)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    @contextlib.contextmanager
    def returning(self, resource: str) -> Iterator[None]:
        """The same for a task that ends a permit. What this program asks after that is to find its slots free."""
        task = asyncio.current_task()
        assert task is not None
        self._tasks.add(task)
        returns = self._returns.setdefault(resource, set())
        returns.add(task)
        try:
            yield
        finally:
            self._tasks.discard(task)
            returns.discard(task)
            if not returns:
                self._returns.pop(resource, None)

    async def returned(self, resource: str = "") -> None:
        """Waits, but not for long, until the cluster has back what was given back until now; of one resource, or of all."""
        all_returns = [self._returns.get(resource, ())] if resource else self._returns.values()
        if returns := [task for returns in all_returns for task in returns]:
            await asyncio.wait(returns, timeout=RETURNED_WITHIN)

    async def idle(self, patience: float) -> None:
        """Waits until nothing is under way in the background, for so long at most."""
        ends_at = clock.now() + patience
        while self._tasks and clock.now() < ends_at:
            await asyncio.wait(self._tasks, timeout=ends_at - clock.now())

    def is_busy(self) -> bool:
        """Whether there is anything to give back, or to tell."""
        return bool(self.waiting or self.debts or self._tasks)

    async def give_all_back(self, patience: float) -> None:
        """Ends all permits that hold something, and all requests for others: nobody is left to use them."""
        # They leave the queue first: else they would be granted what is given back.
        waiting, self.waiting = self.waiting, set()
        for task in waiting:
            task.cancel()
        await asyncio.sleep(0)
        for debt in list(self.debts):
            debt.settle_now()
        await self.idle(patience)
