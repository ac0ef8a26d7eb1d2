"""The load of a comparison, which is the same for each system in it."""

from collections.abc import Callable
from dataclasses import dataclass
from math import ceil

from harness import InvalidRun

IN_FLIGHT = 256


@dataclass(frozen=True)
class Shape:
    """How the calls in flight are divided among connections and messages."""

    connections: int
    calls_per_message: int

    @property
    def messages_per_connection(self) -> int:
        return IN_FLIGHT // (self.connections * self.calls_per_message)

    def __str__(self) -> str:
        return f"{self.calls_per_message} a message, {self.connections} connections"


# `WAITAOF` blocks its connection, so Valkey needs a connection for each message in flight. Tollgate gets as many, because
# messages that share an HTTP/2 connection also share system calls, as in a pipeline.
SINGLE = Shape(connections=IN_FLIGHT, calls_per_message=1)
BATCHED = Shape(connections=4, calls_per_message=64)

# The usual way to use gRPC.
MULTIPLEXED = Shape(connections=4, calls_per_message=1)


@dataclass
class Load:
    """Sends a fixed number of calls and waits for every answer, so that the server's count of grants must match exactly."""

    send: Callable[[int], float]
    """Sends this many calls, a multiple of `IN_FLIGHT`. Returns the seconds that they took, by the generator's clock."""
    count: Callable[[], float] | None
    """The server's own count of grants or writes. The floor has none, because it decides nothing."""
    rate: float = 5_000
    """Calls a second in the last run."""

    def run(self) -> tuple[int, float]:
        """Loads the system for about a second. Returns the number of calls and the seconds that they took."""
        calls = IN_FLIGHT * ceil(self.rate / IN_FLIGHT)
        before = self.count() if self.count else 0
        seconds = self.send(calls)
        if self.count and (granted := self.count() - before) != calls:
            raise InvalidRun(f"{calls} calls were sent, but {granted:.0f} were granted or written")
        self.rate = calls / seconds
        return calls, seconds
