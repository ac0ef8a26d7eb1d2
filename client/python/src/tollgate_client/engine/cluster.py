"""Calls to the nodes of one cluster: tries, one after the other, until one is answered or the deadline has passed."""

from __future__ import annotations

import asyncio
import dataclasses
import itertools
import os
import uuid
from collections.abc import Callable, Coroutine, Mapping
from dataclasses import dataclass
from typing import Any

from tollgate_client import clock
from tollgate_client.engine.admission import Admission
from tollgate_client.engine.background import Background
from tollgate_client.engine.config import Config
from tollgate_client.engine.fault import Fault, Verdict
from tollgate_client.engine.nodes import Nodes
from tollgate_client.engine.permit_stream import STREAMED, PermitStream
from tollgate_client.engine.silence import Silence
from tollgate_client.engine.single_requests import SingleRequests
from tollgate_client.engine.starts import Starts
from tollgate_client.engine.streams import Streams
from tollgate_client.engine.tries import Tries

Message = Mapping[str, Any]

DEADLINE_MAX = 3_600.0

# Requests for permits that are open at a time. A node takes 10,000 over a stream, releases included. Each single request needs a
# connection of its own.
STREAM_PLACES = 9_000
SINGLE_PLACES = 64

NEVER_REACHED = "; no node has answered yet: TOLLGATE_NODES says where they are, and TOLLGATE_CA that they speak TLS"

# What a node gives a call on a stream that states no timeout, besides its `max_wait`.
TIMEOUT_DEFAULT = 10.0


@dataclass(frozen=True)
class Answered:
    """An answer."""

    message: Message
    asked_at: float
    """When the first try was made: what the durations in the answer count from."""


class Cluster:
    """The nodes, the connections to them, and what goes on in the background. For the engine's loop only."""

    def __init__(self, config: Config) -> None:
        self.config = config
        self.pid = os.getpid()
        self.background = Background()
        self.starts: dict[str, Starts] = {}
        """Of resources whose permits came too late."""
        self._nodes = Nodes(config.nodes)
        self._requests = SingleRequests(config)
        self._streams = Streams(config.token, config.tls, self._nodes.named, self._use_streams)
        self._admission = Admission(SINGLE_PLACES)
        self._silence = Silence()
        self._looks: set[asyncio.Task[None]] = set()
        # Asking the system for each costs a system call, and a turn of the interpreter's lock.
        self._ids = map("{}-{:x}".format, itertools.repeat(uuid.uuid4()), itertools.count(1))

    def note_late(self, resource: str) -> None:
        """A permit of the resource came too late to be used."""
        self.starts.setdefault(resource, Starts())

    def new_request_id(self) -> str:
        """One that nobody else has."""
        return next(self._ids)

    async def call(
        self,
        method: str,
        message: Message | Callable[[Tries], Message],
        *,
        deadline: float | None = None,
        repeat: bool = True,
    ) -> Answered:
        """Makes a call. With `repeat` it is made again also when an earlier try may have taken effect: then it changes nothing
        the second time."""
        now = clock.now()
        ends_at = now + min(deadline or self.config.deadline, DEADLINE_MAX)
        tries = Tries(now, ends_at, 0, repeat, len(self.config.nodes))
        return await self._until_answered(tries, lambda: self._send(method, message, tries))

    async def acquire(
        self,
        message: Callable[[Tries], Message],
        tries: Tries,
        resource: str,
        urgency: int,
        unheard: Callable[[Message | None], object] | None,
    ) -> Answered:
        """Asks for a permit, when it is this request's turn among those of this program."""

        if not tries.max_wait:
            await self.background.returned(resource)

        async def ask() -> Message | Fault:
            is_let_in = None
            while is_let_in is None:
                admission = self._admission
                patience = tries.held(clock.now()) or tries.ends_at - clock.now()
                is_let_in = await admission.enter(resource, (urgency, tries.asked_at), patience)
                if is_let_in and admission is not self._admission:
                    # It was let in to a stream that has gone since.
                    admission.leave(resource)
                    is_let_in = None
            if not is_let_in:
                return {"denied": {"reason": "DENIAL_REASON_OTHERS_WAIT", "resource": resource}}
            try:
                return await self._send("PermitService/AcquirePermit", message, tries, unheard)
            finally:
                admission.leave(resource)

        return await self._until_answered(tries, ask)

    async def _until_answered(self, tries: Tries, send: Callable[[], Coroutine[Any, Any, Message | Fault]]) -> Answered:
        while True:
            answer = await send()
            if not isinstance(answer, Fault):
                self._silence.end()
                return Answered(answer, tries.asked_at)
            if not answer.is_silence:
                self._silence.end()
            ends_at = tries.ends_at
            if not (self._silence.was_broken or self._requests.has_reached_a_node):
                # They may not be where this client was told.
                ends_at = tries.asked_at + self.config.deadline / 2
                if answer.is_silence and not answer.is_misconfiguration:
                    answer = dataclasses.replace(answer, message=answer.message + NEVER_REACHED)
            pause = tries.failed(answer, clock.now(), ends_at)
            if answer.is_silence:
                self._silence.go_on(answer.message, ends_at - clock.now())
            await asyncio.sleep(pause)

    async def _send(
        self,
        method: str,
        message: Message | Callable[[Tries], Message],
        tries: Tries,
        unheard: Callable[[Message | None], object] | None = None,
    ) -> Message | Fault:
        """One try."""
        tries.begin(clock.now())
        node = self._pick()
        body = message(tries) if callable(message) else message
        if method in STREAMED and not tries.is_alone and (stream := self._streams.pick(node)) is not None:
            return await self._send_over(stream, method, body, tries, unheard)
        return await self._send_alone(node, method, body, tries)

    async def _send_over(
        self,
        stream: PermitStream,
        method: str,
        body: Message,
        tries: Tries,
        unheard: Callable[[Message | None], object] | None,
    ) -> Message | Fault:
        now = clock.now()
        # What the node gives a call anyway need not be said.
        left = tries.ends_at - now
        timeout = left if left < TIMEOUT_DEFAULT + tries.held(now) - 1 else None
        waits_since = tries.asked_at if tries.max_wait else None
        answer = await stream.call(method, body, tries.timeout(now), left, timeout, unheard, waits_since)
        if not isinstance(answer, Fault):
            self._nodes.answered(stream.node)
        elif self._is_nodes(answer):
            self._turn_from(stream.node)
        return answer

    def _is_nodes(self, fault: Fault) -> bool:
        """Whether another node may do better. An overloaded leader is still the leader, and what is wrong with a request says
        nothing of the node."""
        return (fault.verdict is not Verdict.FINAL and fault.retry_after is None) or fault.is_misconfiguration

    def _turn_from(self, node: str) -> None:
        self._nodes.failed(node, clock.now())
        self._streams.turn_from(node)

    def _use_streams(self, has_stream: bool) -> None:
        if has_stream:
            self._silence.was_broken = True
        # What is open on a stream that has gone takes no places from single requests.
        before, self._admission = self._admission, Admission(STREAM_PLACES if has_stream else SINGLE_PLACES)
        before.turn_away()

    async def close(self) -> None:
        """Closes the connections when nothing is under way any more. The next call makes new ones. What the cluster does not take
        back in time goes on, and keeps them."""
        ends_at = clock.now() + self.config.deadline
        await self.background.idle(self.config.deadline)
        if not self.background.is_busy():
            self.background.spawn(self._streams.finish())
            await self.background.idle(ends_at - clock.now())
        if not self.background.is_busy():
            self._streams.close()
            await self._requests.close()

    def _pick(self) -> str:
        for node in self._nodes.due(clock.now()):
            # Not in the background, for which the end of a program waits.
            look = asyncio.get_running_loop().create_task(self._look_at(node))
            self._looks.add(look)
            look.add_done_callback(self._looks.discard)
        return self._nodes.pick()

    async def _look_at(self, node: str) -> None:
        if await self._requests.is_alive(node):
            self._silence.end()
            self._nodes.answered(node)

    async def _send_alone(self, node: str, method: str, body: Message, tries: Tries) -> Message | Fault:
        answer, leader = await self._requests.post(node, method, body, tries)
        if not isinstance(answer, Fault):
            self._nodes.answered(node)
        elif self._is_nodes(answer):
            self._turn_from(node)
        self._nodes.named(leader, node)
        return answer
