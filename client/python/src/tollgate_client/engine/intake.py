"""Notices that a program keeps taking work after SIGTERM, as a server does. That work gets no permit, and dies with the program.

Each of a program's workers asks for a permit once more at most, and then waits. So if more requests arrive than the program has
recently had callers at once, they are new work, and a longer drain would lose more than it saves.
"""

import asyncio
import os

from tollgate_client import clock

# The highest number of callers counts for this many seconds.
PEAK_LASTS = 60.0


class Intake:
    """Counts the callers of all clients that wait for a permit or hold slots. Use it only on the client's background thread."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Forgets all callers, as a forked child must."""
        self.overrun = asyncio.Event()
        """Set when the drain should end."""
        self._callers = self._peak = self._stopped = 0
        self._peak_at = clock.now()

    def enter(self) -> None:
        """Counts a caller until `leave`."""
        self._callers += 1
        if self._callers >= self._peak or clock.now() > self._peak_at + PEAK_LASTS:
            self._peak, self._peak_at = self._callers, clock.now()

    def leave(self) -> None:
        self._callers -= 1

    def count_stopped(self) -> None:
        """Counts a request that has arrived after SIGTERM."""
        self._stopped += 1
        if self._stopped > self._peak:
            self.overrun.set()


intake = Intake()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=intake.reset)
