"""The stream that new calls go over: opened in the background, at the node that is asked now, and looked after."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from collections.abc import Callable

from tollgate_client import clock
from tollgate_client.engine.permit_stream import PermitStream
from tollgate_client.errors import TollgateError

# How long a node has to open a stream. A proxy that holds back answers until they are whole never does.
OPENS_WITHIN = 10.0

# When a stream is tried again at a node, or a proxy, that knows of none or is silent; and at one that could not be reached.
AGAIN_AFTER = 60.0
RECONNECT_AFTER = 1.0

IDLE_FOR = 60.0

LOOK_EVERY = 0.5


class Streams:
    """For the engine's loop only."""

    def __init__(
        self,
        token: Callable[[], str | None],
        tls: Callable[[str], ssl.SSLContext | None],
        told_leader: Callable[[str, str], object],
        changed: Callable[[bool], object],
    ) -> None:
        """`told_leader` hears the leader's address, and from whom; `changed` whether there is a stream for new calls."""
        self._token, self._tls = token, tls
        self._told_leader, self._changed = told_leader, changed
        self._current: PermitStream | None = None
        self._current_token: str | None = None
        self._all: set[PermitStream] = set()
        self._not_before: dict[str, float] = {}
        self._opening: asyncio.Task[None] | None = None
        self._look_due: float | None = None

    def pick(self, node: str) -> PermitStream | None:
        """The stream for a new call, which is best made at this node; None if it goes as a request of its own. Until the node has
        opened a stream, one to another node does as well."""
        current = self._current
        if (current is None or current.node != node) and self._opening is None:
            now = clock.now()
            if now >= self._not_before.get(node, 0):
                self._not_before[node] = now + AGAIN_AFTER
                self._opening = asyncio.get_running_loop().create_task(self._open(node))
        return current

    def turn_from(self, node: str) -> None:
        """The node has failed: it gets no more calls. Those that are open go on."""
        if self._current is not None and self._current.node == node:
            self._retire(self._current)

    def _retire(self, stream: PermitStream) -> None:
        if stream is self._current:
            self._current = None
            self._not_before[stream.node] = clock.now() + RECONNECT_AFTER
            self._changed(False)
        if stream.is_idle:
            stream.close()

    async def finish(self) -> None:
        """Ends the streams on which only answers to cancelled calls may still come, and waits for those."""
        finished = {stream: stream.finish() for stream in self._all if stream.is_idle and stream.has_given_up}
        for stream in finished:
            self._retire(stream)
        await asyncio.gather(*finished.values())

    def close(self) -> None:
        """Closes all. The next call makes a new one."""
        if self._opening is not None:
            self._opening.cancel()
        for stream in list(self._all):
            self._retire(stream)
            stream.close()

    async def _open(self, node: str) -> None:
        stream = PermitStream(node, lambda leader: self._told_leader(leader, node), self._ended)
        try:
            token = self._token()
            await asyncio.wait_for(stream.open(token, self._tls(node)), OPENS_WITHIN)
            await asyncio.wait({stream.stands}, timeout=OPENS_WITHIN)
        except (OSError, asyncio.TimeoutError, TollgateError) as error:
            if not isinstance(error, asyncio.TimeoutError):
                self._not_before[node] = clock.now() + RECONNECT_AFTER
        finally:
            self._opening = None
            if not stream.is_usable:
                stream.close()
        if not stream.is_usable:
            return
        self._not_before.pop(node, None)
        self._all.add(stream)
        before, self._current, self._current_token = self._current, stream, token
        if before is not None:
            self._retire(before)
        self._changed(True)
        if self._look_due is None:
            self._look_again()

    def _ended(self, stream: PermitStream) -> None:
        self._all.discard(stream)
        self._retire(stream)

    def _look_again(self) -> None:
        self._look_due = clock.now() + LOOK_EVERY
        asyncio.get_running_loop().call_later(LOOK_EVERY, self._look, self._look_due)

    def _look(self, due: float) -> None:
        now = clock.now()
        was_busy = now > due + LOOK_EVERY
        for stream in list(self._all):
            stream.look_after(now, was_busy=was_busy)
            if stream.is_idle and (stream is not self._current or now > stream.used_at + IDLE_FOR):
                stream.close()
        with contextlib.suppress(TollgateError):
            if self._current is not None and self._token() != self._current_token:
                self._retire(self._current)
        self._look_due = None
        if self._all:
            self._look_again()
