"""What can go wrong, by what the caller can do next."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any, NamedTuple

from tollgate_client import clock


class TollgateError(Exception):
    """The base of all errors of this package."""

    is_temporary = False
    """Whether the same may succeed later without anything being corrected."""

    def __init__(self, message: str = "", *, reason: str = "", retry_after: float | None = None) -> None:
        super().__init__(message)
        self.reason = reason
        """What the cluster calls it, such as `RESOURCE_NOT_FOUND`; empty when no node said it."""
        self.retry_after = retry_after
        """When to ask again, in seconds; None if nobody knows."""


class CallScope(NamedTuple):
    """The calls that have all of these labels. An empty label stands for any."""

    key: str = ""
    operation: str = ""
    consumer: str = ""
    subject: str = ""


class Denied(TollgateError):
    """There is no permit now, and nothing was spent: ask again after `retry_after`, or with a `max_wait`."""

    is_temporary = True

    def __init__(self, message: str = "", denied: Mapping[str, Any] | None = None) -> None:
        self.details: Mapping[str, Any] = denied or {}
        """The whole answer, as `DeniedPermit` in the API: its `exhausted` limits, its `pause`, its `circuit`…"""
        reason = self.details.get("reason", "DENIAL_REASON_UNSPECIFIED").removeprefix("DENIAL_REASON_")
        super().__init__(message, reason=reason, retry_after=clock.from_wire(self.details.get("retryAfter")))
        self.resource: str = self.details.get("resource", "")
        """The resource that has room first."""
        self.limit: str = self.details.get("limit", "")
        """The limit that has no room; empty when the reason is not a limit."""
        self.waiting_ahead: int = self.details.get("waitingAhead", 0)
        """How many requests of the same consumer and priority go first. `retry_after` does not count them."""
        calls = self.details.get("calls")
        self.calls = None if calls is None else CallScope(*(calls.get(label, "") for label in CallScope._fields))
        """The calls that are paused or paced, if the vendor refused only some. Other calls of the resource go on."""

    @classmethod
    def of(cls, denied: Mapping[str, Any]) -> Denied:
        """The error that an answer of the cluster comes to."""
        error = cls("", denied)
        error.args = (f"no permit for {error.resource!r}: {_why(error)}; {_remedy(error)}", denied)
        return error

    def __str__(self) -> str:
        return str(self.args[0])


class InvalidRequest(TollgateError, ValueError):
    """The request is wrong, and nothing was changed: correct the fields that are named."""

    def __init__(self, message: str = "", violations: tuple[Violation, ...] = ()) -> None:
        super().__init__(message, reason="INVALID_FIELD")
        self.violations = violations
        self.args = (message, violations)

    def __str__(self) -> str:
        wrong = (f"{field}: {description}" for field, description in self.violations)
        return "; ".join(wrong) or str(self.args[0])


class Violation(NamedTuple):
    """A field that is wrong, and what is allowed there."""

    field: str
    description: str


class NotFound(TollgateError, LookupError):
    """There is no such resource or permit: `reason` says which."""


class Conflict(TollgateError):
    """What there is stands in the way, such as a request id that was used for another request: see `reason`."""


class Unavailable(TollgateError):
    """No node could decide until the deadline. Nothing was changed: try again later."""

    is_temporary = True


class OutcomeUnknown(TollgateError):
    """The deadline passed, or the connection broke, while the outcome was open: it may have taken effect."""

    is_temporary = True


class LeaseLost(TollgateError):
    """The permit has ended, and its slot may be another's: stop the call, and ask for a new permit."""


class CameTooLate(TollgateError):
    """Permits came too late to be used, again and again, as when this machine is far too busy. They were given back."""

    is_temporary = True


class Limited(TollgateError):
    """The vendor refused the call for a limit at every try. It was not carried out."""

    is_temporary = True

    response: Any = None
    """What the vendor answered last."""


class Refused(TollgateError):
    """The vendor refused a task as wrong, or failed at it: `response` is its answer."""

    response: Any = None


class Stopped(TollgateError):
    """The program cancelled the call. The vendor has not carried it out, or it is safe to repeat."""

    is_temporary = True


class MadeBefore(TollgateError):
    """Another worker made this shared call, which must not be made twice, and its outcome is unknown."""


def invalid(field: str, description: str) -> InvalidRequest:
    """Something that this client itself finds wrong."""
    return InvalidRequest("invalid request", (Violation(field, description),))


def _why(denied: Denied) -> str:
    details = denied.details
    match denied.reason:
        case "LIMIT_EXHAUSTED":
            return f"limit {denied.limit!r} has no room"
        case "PAUSED":
            reason = details.get("pause", {}).get("reason")
            return ("it is paused" if denied.calls is None else "some calls are paused") + (f" ({reason})" if reason else "")
        case "KEY_UNAVAILABLE":
            return "no key is active"
        case "BUDGET_EXHAUSTED":
            return f"the budget {details.get('budget', '')!r} has no room at {denied.limit!r}"
        case "OTHERS_WAIT":
            return "others wait, and go first"
        case "CALL_UNDER_WAY":
            return "somebody else is making the call"
        case "CIRCUIT_OPEN":
            return "the vendor fails, and is left alone for a while"
        case "PACED" if denied.calls is not None:
            labels = (f"{name} {label!r}" for name, label in denied.calls._asdict().items() if label)
            return f"calls with {' and '.join(labels)} are paced"
        case "PACED":
            return "after trouble with the vendor, permits are granted slowly"
        case other:
            return other.lower().replace("_", " ")


def _remedy(denied: Denied) -> str:
    if denied.retry_after is not None:
        has_waited = clock.from_wire(denied.details.get("waited"))
        wait = "wait for longer: max_wait=math.inf has no end" if has_waited else "give a max_wait"
        seconds = math.ceil(denied.retry_after) if denied.retry_after >= 100 else f"{denied.retry_after:.3g}"
        return f"ask again in {seconds} s, or {wait}"
    return "ask again later" if denied.reason == "OTHERS_WAIT" else "it is for an operator to change that"
