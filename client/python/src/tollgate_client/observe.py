"""The outcome of a call, as far as it affects limits and retries."""

from __future__ import annotations

import enum
import traceback
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from tollgate_client.answer import Answer
from tollgate_client.errors import LeaseLost


class Ended(enum.Enum):
    """How a call ended."""

    ANSWERED = enum.auto()
    """The vendor answered, whatever it said."""
    UNANSWERED = enum.auto()
    """The vendor did not answer, or not in time, or the connection broke: it may have carried the call out."""
    NO_CONNECTION = enum.auto()
    """No connection could be made, to the vendor or to where it has sent the caller: HTTP libraries do not say which.
    So the vendor may have carried out the call, but it is at work on nothing."""
    UNREACHED = enum.auto()
    """Nobody answered at the vendor's address, so that nothing was sent."""
    NOT_SENT = enum.auto()
    """The caller did not make the call: everything that its permit debited goes back."""
    FAILED = enum.auto()
    """Something else than the vendor failed, such as this program in reading the answer."""
    GIVEN_UP = enum.auto()
    """The caller was stopped during the call: the vendor may still be working on it."""


_OUTCOMES = {
    Ended.UNANSWERED: "OUTCOME_TIMEOUT",
    # The vendor fails: with less, everybody would try again, and no circuit would open.
    Ended.NO_CONNECTION: "OUTCOME_SERVER_ERROR",
    Ended.UNREACHED: "OUTCOME_SERVER_ERROR",
    Ended.NOT_SENT: "OUTCOME_NOT_SENT",
    # These say nothing of the vendor, neither good nor bad.
    Ended.FAILED: "OUTCOME_UNKNOWN",
    Ended.GIVEN_UP: "OUTCOME_UNKNOWN",
}


@dataclass(frozen=True)
class Observation:
    """The outcome of one call to a vendor."""

    ended: Ended
    answer: Answer | None = None

    @property
    def outcome(self) -> str:
        """In the words of the API."""
        if self.answer is None:
            return _OUTCOMES.get(self.ended, "OUTCOME_OK")
        match self.answer.status:
            case 429:
                return "OUTCOME_THROTTLED"
            case status if 400 <= status < 500:
                return "OUTCOME_CLIENT_ERROR"
            case status if status >= 500:
                return "OUTCOME_SERVER_ERROR"
        return "OUTCOME_OK"

    @property
    def may_be_at_work(self) -> bool:
        """Whether the vendor may go on with the call when nobody listens any more."""
        return self.ended in (Ended.UNANSWERED, Ended.GIVEN_UP)


FAILED = Observation(Ended.FAILED)
NOT_SENT = Observation(Ended.NOT_SENT)
GIVEN_UP = Observation(Ended.GIVEN_UP)

# By names, so that none of these libraries need be there. Each stands for all that are derived from it.
_NO_CONNECTION = {
    "httpx.ConnectError",
    "httpx.ConnectTimeout",
    "httpx.PoolTimeout",
    "requests.exceptions.ConnectTimeout",
    "urllib3.exceptions.NewConnectionError",
    "urllib3.exceptions.ConnectTimeoutError",
    "aiohttp.client_exceptions.ClientConnectorError",
    "builtins.ConnectionRefusedError",
    "socket.gaierror",
}
_UNANSWERED = {
    "httpx.TransportError",
    "requests.exceptions.RequestException",
    "urllib3.exceptions.HTTPError",
    "aiohttp.client_exceptions.ClientError",
    "http.client.HTTPException",
    "builtins.TimeoutError",
    "asyncio.exceptions.TimeoutError",
    "builtins.ConnectionError",
    "urllib.error.URLError",
}


def of_error(error: BaseException) -> Observation:
    """What an exception of a call says. Libraries of vendors wrap those of HTTP libraries, so its causes count, too."""
    if isinstance(error, GeneratorExit):
        # Whoever read from a generator wants no more, and what it has read from is closed.
        return FAILED
    if not isinstance(error, Exception) or isinstance(error, LeaseLost):
        return GIVEN_UP
    causes = list(_causes(error))
    for cause in causes:
        # Such as of `raise_for_status`.
        answer = Answer.of(getattr(cause, "response", None)) or Answer.of(_of_aiohttp(cause)) or Answer.of(cause)
        if answer is not None:
            return Observation(Ended.ANSWERED, answer)
    names = {f"{kind.__module__}.{kind.__qualname__}" for cause in causes for kind in type(cause).__mro__}
    if names & _NO_CONNECTION:
        return Observation(Ended.NO_CONNECTION)
    return Observation(Ended.UNANSWERED if names & _UNANSWERED else Ended.FAILED)


def _of_aiohttp(error: BaseException) -> Any:
    """The response that raised the error in its `raise_for_status`. aiohttp does not say it."""
    if hasattr(error, "request_info"):
        for frame, _ in traceback.walk_tb(error.__traceback__):
            if frame.f_code.co_name == "raise_for_status":
                return frame.f_locals.get("self")
    return None


def of_value(value: Any) -> Observation:
    """What a call returned: a response, or whatever its caller made of one that was served."""
    return Observation(Ended.ANSWERED, Answer.of(value))


def _causes(error: BaseException) -> Iterator[BaseException]:
    seen: list[BaseException | None] = [None]
    found: BaseException | None = error
    while found is not None and found not in seen:
        yield found
        seen.append(found)
        inner = [it for it in (getattr(found, "reason", None), *found.args) if isinstance(it, BaseException)]
        found = found.__cause__ or next(iter(inner), None) or found.__context__
