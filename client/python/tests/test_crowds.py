"""Thousands of requests of one program at the same time."""

import asyncio
import time

import pytest

from tollgate_client import clock
from tollgate_client.engine import cluster, thread
from tollgate_client.engine.acquire import decide
from tollgate_client.request import PermitRequest

pytestmark = pytest.mark.parametrize("way", ["stream"], indirect=True)


def test_requests_that_travel_together_keep_their_order(node, client, monkeypatch):
    """A node orders them by what they have waited. Here each takes longer to prepare than the next one is younger."""
    pick = cluster.Cluster._pick
    monkeypatch.setattr(cluster.Cluster, "_pick", lambda self: time.sleep(0.01) or pick(self))

    async def ask():
        first = clock.now() - 1
        requests = [PermitRequest("a", subject=str(number), max_wait=60) for number in range(5)]
        await asyncio.gather(*(decide(client._cluster, it, first + int(it.subject) * 0.002, id) for it in requests))

    thread.wait(ask())
    by_turn = sorted(node.of("AcquirePermit"), key=lambda request: -clock.from_wire(request["waitedFor"]))
    assert [request["subject"] for request in by_turn] == list("01234")
