"""Connections for single requests.

A pool of httpx goes through all its connections several times for each request: with fifty of them that takes longer than
a permit may take to arrive. So each connection has a pool of its own, and the one that was used last is used next.
"""

from __future__ import annotations

import asyncio
import ssl
from collections import deque
from collections.abc import Callable, Mapping
from typing import Any
from urllib.parse import urlsplit
from urllib.request import getproxies

import httpx

from tollgate_client import clock

IDLE_FOR = 60.0

# Where there is a proxy, how long a node has to take a direct connection.
CONNECTS_WITHIN = 1.0

# httpx makes one for each client that is given none.
_NO_TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)


class Connections:
    """As many as there are requests at a time."""

    def __init__(self, tls: Callable[[str], ssl.SSLContext | None]) -> None:
        self._tls = tls
        # By node, and whether they go through the proxy; with the time since when, those that were used last at the end.
        self._idle: dict[tuple[str, bool], deque[tuple[float, httpx.AsyncClient]]] = {}
        self._needs_proxy: dict[str, asyncio.Task[bool]] = {}
        self._reached: set[str] = set()

    @property
    def has_reached_a_node(self) -> bool:
        """Whether one has answered anything, at any time."""
        return bool(self._reached)

    async def post(
        self, node: str, path: str, body: Mapping[str, Any], headers: Mapping[str, str], timeout: httpx.Timeout
    ) -> httpx.Response:
        """Sends a message, and reads the answer."""
        # The proxy for the internet is none for the cluster, unless there is no other way. One call finds out for all.
        decision = self._needs_proxy.get(node)
        if decision is None:
            decision = self._needs_proxy[node] = asyncio.ensure_future(_needs_proxy(node))
        way = node, await asyncio.shield(decision)
        idle = self._idle.setdefault(way, deque())
        client = idle.pop()[1] if idle else self._connect(*way)
        try:
            response = await client.post(f"{node}/{path}", json=body, headers=headers, timeout=timeout)
            if is_of_node(response):
                self._reached.add(node)
            elif way[1] and node not in self._reached:
                raise httpx.ConnectError(f"the proxy answered {response.status_code}")
            return response
        except httpx.TransportError:
            # The node may have been down. Calls that fail together begin one new decision.
            if node not in self._reached and self._needs_proxy.get(node) is decision:
                del self._needs_proxy[node]
            raise
        finally:
            now = clock.now()
            idle.append((now, client))
            # One a call is enough: no call adds more than one.
            if idle[0][0] < now - IDLE_FOR or self._idle.get(way) is not idle:
                await idle.popleft()[1].aclose()

    async def close(self) -> None:
        """Closes those that are idle now, and the others after their call. The next call makes new ones."""
        idle, self._idle = self._idle, {}
        for clients in idle.values():
            while clients:
                await clients.pop()[1].aclose()

    def _connect(self, node: str, by_proxy: bool) -> httpx.AsyncClient:
        return httpx.AsyncClient(
            verify=self._tls(node) or _NO_TLS,
            limits=httpx.Limits(max_connections=1, max_keepalive_connections=1, keepalive_expiry=IDLE_FOR),
            trust_env=by_proxy,
        )


def is_of_node(response: httpx.Response) -> bool:
    """Whether a node gave the answer, and not a proxy for want of one."""
    kind: str = response.headers.get("content-type", "")
    return kind.startswith("application/json")


async def _needs_proxy(node: str) -> bool:
    """Whether the environment names a proxy, and the node takes no direct connection."""
    url = urlsplit(node)
    if not {url.scheme, "all"} & getproxies().keys():
        return False
    try:
        _, writer = await asyncio.wait_for(asyncio.open_connection(url.hostname, url.port), CONNECTS_WITHIN)
    except (OSError, asyncio.TimeoutError):
        return True
    writer.close()
    return False
