"""The code of the guide for other languages, and of the protocol's page. test_programs.py tests the samples through failures."""

import asyncio
import runpy
import signal
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest
from tollgate.v1 import permit_pb2

from fixtures.cluster import Cluster, until_answered
from harness.sandbox import ROOT, Sandbox, blocks
from stub_worker import WAIT_S, create_resource, held
from test_manual import Reader

[SETUP, SESSION, CHANNEL, _] = [block for _, block in blocks("docs/guides/other-languages.md")]
[GIVE_BACK] = [block for language, block in blocks("docs/reference/protocol.md") if language == "python"]


def test_the_sample_runs_as_the_guide_says(tmp_path):
    with Sandbox(tmp_path) as sandbox:
        (tmp_path / "proto").symlink_to(ROOT / "proto")
        reader = Reader(sandbox)
        reader.script(SETUP.replace("pip install grpcio-tools httpx\n", ""))  # The tests' environment has both.
        reader.session(SESSION)


def test_the_short_worker_has_the_channel_of_the_guide():
    options = CHANNEL[CHANNEL.index("NODES = ") : CHANNEL.index("stub = ")]
    assert options in (ROOT / "docs/examples/workers/python/short_worker.py").read_text()


def test_the_channel_leaves_a_frozen_follower(monkeypatch):
    with Cluster() as cluster, ThreadPoolExecutor(6) as pool:
        create_resource(cluster, "vendor/one", lease=None)
        stub = run_guide_code(cluster, monkeypatch)["stub"]

        def acquire(request_id):
            request = permit_pb2.AcquirePermitRequest(resource="vendor/one", request_id=request_id)
            return stub.AcquirePermit(request, timeout=WAIT_S).HasField("granted")

        # After these requests the channel has connected to every node, so it sends two of the next six to the frozen one.
        assert all(acquire(f"before-{number}") for number in range(20))
        cluster.followers()[0].process.send_signal(signal.SIGSTOP)
        assert all(pool.map(acquire, (f"after-{number}" for number in range(6))))


def test_the_guide_code_releases_a_cancelled_permit_before_and_after_a_failover(monkeypatch):
    with Cluster() as cluster:
        create_resource(cluster, "vendor/one", lease=300)
        leader = cluster.leader()
        survivor = cluster.followers()[0]
        guide = run_guide_code(cluster, monkeypatch)

        for request_id in ("three-nodes", "two-nodes"):
            request = permit_pb2.AcquirePermitRequest(resource="vendor/one", request_id=request_id, max_wait={"seconds": 30})
            # The response is dropped, as if the cancellation had crossed it. An election on a busy machine can outlast the retries.
            until_answered(lambda request=request: guide["stub"].AcquirePermit(request, timeout=WAIT_S))
            assert held(survivor, "vendor/one")
            guide["give_back"](request)
            assert not held(survivor, "vendor/one")
            if leader.alive():
                leader.kill()


def run_guide_code(cluster, monkeypatch):
    """Returns the names that the Python blocks of the guide and of the protocol's page define."""
    monkeypatch.setenv("TOLLGATE_NODES", cluster.addresses)
    monkeypatch.chdir(ROOT)
    names = {}
    exec(CHANNEL + GIVE_BACK, names)
    return names


def test_the_python_worker_releases_a_permit_granted_during_cancellation(cluster, monkeypatch):
    create_resource(cluster, "vendor/cancelled", lease=300)
    monkeypatch.setenv("TOLLGATE_NODES", cluster.leader().client)

    async def run():
        worker = runpy.run_path(str(ROOT / "docs/examples/workers/python/worker.py"))["Worker"](None)

        async def cancelled_at_the_grant(attempt, deadline):
            del worker.retry
            assert (await worker.retry(attempt, deadline)).HasField("granted")
            raise asyncio.CancelledError

        worker.retry = cancelled_at_the_grant
        await worker.call("vendor/cancelled", httpx.Request("GET", "http://127.0.0.1/"))

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(run())
    assert not held(cluster.leader(), "vendor/cancelled")
