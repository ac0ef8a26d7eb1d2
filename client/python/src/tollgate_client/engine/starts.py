"""Keeps a program from asking for more permits at a time than it can begin to use in their time.

Thousands of tasks that ask at once are granted hundreds of permits in the same moment. While the program begins some calls,
the time of the other permits runs out; they go back, and the same happens again. So once a permit came too late, only some
are on their way at a time: more as long as they are used in time, fewer when one comes too late again.
"""

from __future__ import annotations

import asyncio
import heapq
import itertools
from collections.abc import Callable
from functools import partial

from tollgate_client import clock
from tollgate_client.engine.admission import Order

# Permits on their way after the first one came too late, and at least.
FIRST, LEAST = 16.0, 4.0

# What each permit that is used in time adds, and which part is left when one comes too late.
GROWTH, CUT = 0.125, 0.5

# Permits that were granted together are late together, and count once.
ONE_BURST = 0.25

# A caller that was cancelled does not say what became of its permit.
SAID_WITHIN = 1.0

# A request without an answer after so long waits at the cluster. It makes room, as there may be permits for those behind it: they
# can be more urgent, or of another subject.
ANSWERED_WITHIN = 1.0

# A request waits here at least until those have made room, whatever its `max_wait`.
PATIENCE_MIN = 2 * ANSWERED_WITHIN


Scope = tuple[str, ...]
"""Requests of one scope wait for the same limits."""


class Starts:
    """Those of one resource. For the engine's loop only."""

    def __init__(self) -> None:
        self._most = FIRST
        self._open = 0
        self._line: list[tuple[Order, int, asyncio.Future[bool], Scope]] = []
        self._numbers = itertools.count()
        self._cut_at = clock.now()

    async def turn(self, order: Order, patience: float, scope: Scope = ()) -> Start | None:
        """Waits until another permit may be asked for: the most urgent first, then the oldest. None: the patience is over."""
        loop = asyncio.get_running_loop()
        turn: asyncio.Future[bool] = loop.create_future()
        heapq.heappush(self._line, (order, next(self._numbers), turn, scope))
        self._let_in()
        timer = loop.call_later(max(patience, PATIENCE_MIN), lambda: None if turn.done() else turn.set_result(False))
        try:
            return Start(self._leave, self._learn, partial(self._pass_over, scope)) if await turn else None
        except asyncio.CancelledError:
            if not turn.cancelled() and turn.result():
                self._leave()
            raise
        finally:
            timer.cancel()

    def _learn(self, is_in_time: bool) -> None:
        now = clock.now()
        if is_in_time:
            self._most += GROWTH
        elif now - self._cut_at > ONE_BURST:
            self._most, self._cut_at = max(LEAST, self._most * CUT), now

    def _leave(self) -> None:
        self._open -= 1
        self._let_in()

    def _pass_over(self, held: Scope) -> None:
        """The cluster holds a scope back, such as a paused user. The first request of another scope takes the place."""
        if first := min((entry for entry in self._line if entry[3] != held and not entry[2].done()), default=None):
            self._open += 1
            first[2].set_result(True)

    def _let_in(self) -> None:
        while self._line and self._open < self._most:
            turn = heapq.heappop(self._line)[2]
            if not turn.done():
                self._open += 1
                turn.set_result(True)


class Start:
    """One permit on its way to its caller."""

    def __init__(self, leave: Callable[[], None], learn: Callable[[bool], None], pass_over: Callable[[], None]) -> None:
        self._leave: Callable[[], None] | None = leave
        self._learn = learn
        self._timer = asyncio.get_running_loop().call_later(ANSWERED_WITHIN, self._unanswered, pass_over)

    def _unanswered(self, pass_over: Callable[[], None]) -> None:
        pass_over()
        self.end()

    def granted(self) -> None:
        """Its caller is told, and says whether it came in time."""
        self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_later(SAID_WITHIN, self.end)

    def end(self, is_in_time: bool | None = None) -> None:
        """It is used, or goes back."""
        self._timer.cancel()
        if is_in_time is not None:
            self._learn(is_in_time)
        leave, self._leave = self._leave, None
        if leave is not None:
            leave()
