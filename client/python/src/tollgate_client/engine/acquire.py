"""From a request to its permit, its denial, or what somebody else's call came to."""

from __future__ import annotations

import asyncio
import base64
import logging
from collections.abc import Callable
from dataclasses import dataclass
from typing import TypeVar

from tollgate_client import clock
from tollgate_client.engine.cluster import Cluster, Message
from tollgate_client.engine.grant import Grant
from tollgate_client.engine.permit_stream import LeftToStream
from tollgate_client.engine.tries import OWN_WAIT_MIN, Tries
from tollgate_client.errors import Denied, OutcomeUnknown, TollgateError
from tollgate_client.request import MAX_WAIT_MAX, PermitRequest, Priority

P = TypeVar("P")

log = logging.getLogger("tollgate_client")

# How long it is tried to give back what was granted unheard: a slot is held for a minute where a resource says nothing else.
UNHEARD_DEADLINE = 60.0

# By then every node has noticed that a caller has gone.
SECOND_LOOK_AFTER = 1.0

_URGENCY = {Priority.HIGH: 0, Priority.MEDIUM: 1, Priority.LOW: 2}


@dataclass(frozen=True)
class SharedResult:
    """What a call came to that another has made."""

    data: bytes
    age: float
    """How long ago it was given, in seconds."""


async def decide(cluster: Cluster, request: PermitRequest, asked_at: float, permits: Callable[[Grant], P]) -> P | SharedResult:
    """Asks until there is a decision. `asked_at` is when the caller first asked, which says whose turn it is.

    `permits` makes what the user gets. It is made here, so that also one that nobody receives goes back by itself.
    """
    own_id = not request.request_id
    message = request.to_wire() | {"requestId": request.request_id or cluster.new_request_id()}
    max_wait, deadline = min(request.patience, MAX_WAIT_MAX), clock.seconds(request.deadline or cluster.config.deadline)
    ends_at = max(clock.now(), asked_at + max_wait) + deadline
    tries = Tries(asked_at, ends_at, max_wait, repeat=True, nodes=len(cluster.config.nodes))

    def unheard(answer: Message | None) -> None:
        if answer is None:
            cluster.background.spawn(_give_back(cluster, request, message, tries.number))
        elif granted := answer.get("granted"):
            _end_unused(cluster, request, granted)

    try:
        answered = await cluster.acquire(
            lambda tries: _numbered(message, tries), tries, request.resource, urgency(request), unheard if own_id else None
        )
    except (asyncio.CancelledError, OutcomeUnknown) as error:
        # The cluster may have granted it all the same: the answer is on its way, or lost with a connection. Whoever has
        # named a request may ask for it again, and is to have its permit.
        is_seen_to = isinstance(error, LeftToStream) and tries.is_certain
        if own_id and tries.number and not is_seen_to:
            unheard(None)
        if isinstance(error, OutcomeUnknown):
            error.args = (f"{error}; what may have been granted is given back" if own_id else f"{error}; ask again",)
        raise
    decided = _decided(cluster, request, answered.message, tries)
    return decided if isinstance(decided, SharedResult) else permits(decided)


def urgency(request: PermitRequest) -> int:
    """Whose requests go first."""
    assert isinstance(request.priority, Priority)
    return _URGENCY[request.priority]


def _numbered(message: Message, tries: Tries) -> Message:
    numbered = dict(message)
    if tries.number > 1:
        numbered["attempt"] = tries.number
    waited = clock.now() - tries.asked_at
    if tries.max_wait and (tries.number > 1 or waited > OWN_WAIT_MIN):
        # With this it keeps its turn.
        numbered["waitedFor"] = clock.to_wire(waited)
    return numbered


def _decided(cluster: Cluster, request: PermitRequest, message: Message, tries: Tries) -> Grant | SharedResult:
    if denied := message.get("denied"):
        raise Denied.of(denied)
    if (shared := message.get("result")) is not None:
        age = clock.from_wire(shared.get("age")) or 0
        return SharedResult(base64.b64decode(shared.get("result", "")), age)
    granted = message.get("granted")
    if granted is None:
        raise TollgateError(
            "there is no decision in the answer: TOLLGATE_NODES names something else than nodes, or its version does not match"
        )
    # A moment that certainly was not after the grant. Only the wait at the server was measured by another clock: with a margin
    # for all of it, every permit of a caller that has waited for some minutes would be too late.
    waited = (clock.from_wire(granted.get("waited")) or 0) - (tries.sent_at - tries.asked_at)
    return Grant(cluster, request, granted, min(tries.sent_at + clock.safe(max(waited, 0)), clock.now()))


async def _give_back(cluster: Cluster, request: PermitRequest, message: Message, tries: int) -> None:
    """Ends what was granted to a request that was given up. Only a replayed permit settles the matter: the question may overtake
    the request, or reach a node that has not noticed yet that the caller has gone. So there is a second look."""
    at_once = {name: value for name, value in message.items() if name != "maxWait"}
    try:
        if not await _end_unheard(cluster, request, at_once, tries):
            await asyncio.sleep(SECOND_LOOK_AFTER)
            await _end_unheard(cluster, request, at_once, tries + 1)
    except TollgateError as error:
        log.debug("nobody knows what was granted to a request that was given up: %s", error)


async def _end_unheard(cluster: Cluster, request: PermitRequest, message: Message, tries: int) -> bool:
    """Asks once more by the request id, and ends the permit in the answer. True if an earlier try was granted that permit."""
    answered = await cluster.call(
        "PermitService/AcquirePermit",
        lambda tried: {**message, "attempt": tries + tried.number},
        deadline=UNHEARD_DEADLINE,
    )
    granted = answered.message.get("granted")
    if granted is None:
        return False
    _end_unused(cluster, request, granted)
    return bool(granted.get("replayed"))


def _end_unused(cluster: Cluster, request: PermitRequest, granted: Message) -> None:
    Grant(cluster, request, granted, clock.now()).settle_unused()
