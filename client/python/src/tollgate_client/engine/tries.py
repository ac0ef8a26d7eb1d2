"""When a call to the cluster is tried again, and for how long. Pure: time is an argument."""

from __future__ import annotations

import random
from dataclasses import dataclass

from tollgate_client.engine.fault import Fault, Verdict

# How long one of several tries may take, besides what it may wait for its turn. A node without a leader says so within
# 2 s; one that is silent for longer hangs, and another one is asked.
TRY_TIMEOUT = 3.0

# That is twice as long after each try that took too long, up to so many times: it may be the whole cluster that is slow, or
# this program.
PATIENCE_MAX = 4

# No try begins with less time than this: its answer would come too late, and leave open what became of it.
ANSWER_MIN = 0.25

# What a request has waited in this program before its first try, if that matters.
OWN_WAIT_MIN = 0.01

# Pauses between tries: the first failover is quick, a long outage is not made worse.
PAUSE_MIN = 0.01
PAUSE_MAX = 0.5


@dataclass(slots=True)
class Tries:
    """The tries of one call."""

    asked_at: float
    """When it was asked for: what the durations in the answer count from."""
    ends_at: float
    """When the call is given up."""
    max_wait: float
    """How long the server may hold it back."""
    repeat: bool
    """It is made again also when an earlier try may have taken effect."""
    nodes: int
    """How many nodes could answer."""
    sent_at: float = 0.0
    """When the first one began."""
    number: int = 0
    """1, 2, 3…"""
    is_certain: bool = True
    """No try so far can have taken effect."""
    patience: int = 1
    is_alone: bool = False
    """It goes as a request of its own."""
    _misconfigured: int = 0
    _told: Fault | None = None

    def begin(self, now: float) -> None:
        """Another one begins."""
        self.number += 1
        if self.number == 1:
            self.sent_at = now
            self.asked_at = self.asked_at if self.max_wait else now

    def held(self, now: float) -> float:
        """How long the server may still hold it back."""
        return max(self.asked_at + self.max_wait - now, 0)

    def timeout(self, now: float) -> float:
        """How long the next try may take."""
        left = self.ends_at - now
        return min(left, TRY_TIMEOUT * self.patience + self.held(now)) if self.repeat else left

    def failed(self, fault: Fault, now: float, ends_at: float) -> float:
        """How long to wait before the next try. Raises the error that the caller has if there is none."""
        if fault.is_late:
            self.patience = min(self.patience * 2, PATIENCE_MAX)
        self.is_alone = self.is_alone or fault.is_of_message
        self._misconfigured += fault.is_misconfiguration
        is_certain = self.is_certain and fault.verdict is not Verdict.UNKNOWN
        pause = self._pause(fault.retry_after)
        is_over = now + pause + ANSWER_MIN >= min(self.ends_at, ends_at) or not (is_certain or self.repeat)
        if fault.verdict is Verdict.FINAL or self._misconfigured >= self.nodes or is_over:
            # What a node said last tells more than that another one could not be reached.
            told = fault if fault.reason or self._told is None else self._told
            raise told.error(certain=is_certain)
        self.is_certain = is_certain
        self._told = fault if fault.reason else self._told
        return pause

    def _pause(self, at_least: float | None) -> float:
        backoff = min(PAUSE_MIN * 2 ** min(self.number - 1, 10), PAUSE_MAX)
        # Only ever added, so that nobody comes too early, and those who failed together do not come back together.
        return max(backoff * random.uniform(1, 2), (at_least or 0) * random.uniform(1, 1.5))
