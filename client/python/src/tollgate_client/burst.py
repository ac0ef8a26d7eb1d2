"""Spreads a burst of requests over the turns of its event loop.

If thousands began in one turn, they would be granted while the loop and the engine are still busy with the rest, and their time
would run out.
"""

from __future__ import annotations

import asyncio
import threading
from collections import deque
from functools import partial

from tollgate_client.engine import thread
from tollgate_client.steps import Step

# Requests that begin in one turn.
BEGIN_MAX = 64


class Begin(Step):
    """Waits until a request may begin, in their order."""

    def take(self) -> None:
        """A thread has only one request at a time."""

    async def take_async(self) -> None:
        loop = asyncio.get_running_loop()
        line: _Line | None = getattr(_of_thread, "line", None)
        if line is None or line.loop is not loop:
            line = _of_thread.line = _Line(loop)
        await line.enter()


_of_thread = threading.local()


class _Line:
    """The requests of one event loop that have not begun."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self._begun = 0
        self._waiting: deque[asyncio.Future[None]] = deque()

    async def enter(self) -> None:
        if not self._begun:
            self.loop.call_soon(self._end_turn)
        if self._begun < BEGIN_MAX:
            self._begun += 1
            return
        self._waiting.append(self.loop.create_future())
        await self._waiting[-1]

    def _end_turn(self) -> None:
        if self._waiting:
            # By way of the engine, so that it has taken the earlier ones.
            thread.post(partial(thread.call_in, self.loop, self._let_in))
        else:
            self._begun = 0

    def _let_in(self) -> None:
        for _ in range(min(BEGIN_MAX, len(self._waiting))):
            if not (turn := self._waiting.popleft()).done():
                turn.set_result(None)
        self.loop.call_soon(self._end_turn)
