"""Responses that are still being read: the vendor is at work on them, so they hold the slots of their calls. One that was dropped
is read here, since the vendor may go on with a call when its caller hangs up."""

from __future__ import annotations

import asyncio
import contextlib
import http.client
import threading
import weakref
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any

import httpx

from tollgate_client import clock
from tollgate_client.engine import thread

Ended = Callable[[], object]

# How long a body without an end is read that nobody wants any more: as long as leases are by default.
READ_REST_FOR = 60.0


def hold(response: Any, check: Callable[[], object], ended: Ended) -> bool:
    """Has `ended` called once, when the response of any HTTP library is read or closed; False if there is nothing to wait for.
    `check` is called between its parts where that is possible, and raises what ends it."""
    if isinstance(response, httpx.Response):
        return _hold_httpx(response, check, ended)
    # aiohttp: a response has a connection until its body has ended.
    if callable(notify := getattr(getattr(response, "connection", None), "add_callback", None)):
        notify(ended)
        return True
    # urllib3, which requests uses, reads from the response of http.client; and that is what urllib returns.
    raw = getattr(response, "raw", response)
    original = getattr(raw, "_original_response", None) or raw
    if not isinstance(original, http.client.HTTPResponse) or original.isclosed() or original.length == 0:
        return False
    _hold_http_client(original, ended)
    if raw is not response and hasattr(raw, "stream"):
        # The response of requests; what it reads from closes its connection when it is collected.
        weakref.finalize(response, _drop_requests, raw).atexit = False
    return True


def _drop_requests(raw: Any) -> None:
    if not raw.closed:
        _drop(_Parts(raw), None, lambda: None)


class _Parts:
    """The parts of a body of urllib3."""

    def __init__(self, raw: Any) -> None:
        self._raw = raw
        self.close = raw.close

    def __iter__(self) -> Iterator[bytes]:
        return iter(lambda: self._raw.read(1 << 16), b"")


def _hold_http_client(response: http.client.HTTPResponse, ended: Ended) -> None:
    # Its one way to the end, also when it is collected. With a reference of its own, it would be collected late.
    this = weakref.ref(response)
    close: Callable[[Any], None] = getattr(type(response), "_close_conn")  # noqa: B009

    def close_and_end() -> None:
        try:
            if (response := this()) is not None:
                close(response)
        finally:
            ended()

    setattr(response, "_close_conn", close_and_end)  # noqa: B010


def _hold_httpx(response: httpx.Response, check: Callable[[], object], ended: Ended) -> bool:
    if response.is_closed or isinstance(response.stream, httpx.ByteStream) or _has_no_body(response):
        return False
    if hasattr(response.stream, "_response"):
        # The stream tells the response how long it took. As they refer to each other, they would be collected late.
        setattr(response.stream, "_response", _Weak(response))  # noqa: B010
    response.stream = HeldStream(response.stream, check, ended)
    return True


def _has_no_body(response: httpx.Response) -> bool:
    return (
        response.request.method == "HEAD" or response.status_code in (204, 304) or response.headers.get("content-length") == "0"
    )


class HeldStream(httpx.SyncByteStream, httpx.AsyncByteStream):
    """A body of httpx that says when it has ended."""

    def __init__(self, stream: Any, check: Callable[[], object], ended: Ended) -> None:
        self._stream = stream
        self._check = check
        loop = asyncio.get_running_loop() if thread.has_loop() else None
        self._ended = weakref.finalize(self, _drop, stream, loop, ended)
        self._ended.atexit = False

    def __iter__(self) -> Iterator[bytes]:
        for part in self._stream:
            self._check()
            yield part

    async def __aiter__(self) -> AsyncIterator[bytes]:
        async for part in self._stream:
            self._check()
            yield part

    def close(self) -> None:
        try:
            self._stream.close()
        finally:
            self._end()

    async def aclose(self) -> None:
        try:
            await self._stream.aclose()
        finally:
            self._end()

    def _end(self) -> None:
        if (held := self._ended.detach()) is not None:
            held[2][2]()


def _drop(stream: Any, loop: asyncio.AbstractEventLoop | None, ended: Ended) -> None:
    """Reads what is left of a body that was dropped, elsewhere, since this may be called in the middle of anything."""
    if loop is None:
        threading.Thread(target=_read_rest, args=(stream, ended), name="tollgate-body", daemon=True).start()
    elif not loop.is_closed():
        asyncio.run_coroutine_threadsafe(_read_rest_async(stream, ended), loop)
    else:
        ended()


def _read_rest(stream: Any, ended: Ended) -> None:
    ends_at = clock.now() + READ_REST_FOR
    with contextlib.suppress(Exception), contextlib.closing(stream):
        for _ in stream:
            if clock.now() > ends_at:
                break
    ended()


async def _read_rest_async(stream: Any, ended: Ended) -> None:
    ends_at = clock.now() + READ_REST_FOR
    with contextlib.suppress(Exception):
        async with contextlib.aclosing(stream):
            async for _ in stream:
                if clock.now() > ends_at:
                    break
    ended()


class _Weak:
    """Sets attributes of an object that may be gone."""

    def __init__(self, target: object) -> None:
        self.__dict__["_target"] = weakref.ref(target)

    def __setattr__(self, name: str, value: object) -> None:
        if (target := self.__dict__["_target"]()) is not None:
            setattr(target, name, value)
