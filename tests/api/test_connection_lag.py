"""A node whose connection thread does not run cannot read heartbeats, so it must not take a worker for silent."""

import ctypes
import os
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import grpc
import pytest
from tollgate.v1 import permit_pb2, resource_pb2

from fixtures.cluster import Cluster, Node
from fixtures.limits import seconds, slots
from harness import PATIENCE_S, eventually, machine

SESSION = "0123456789abcdef"
STOPPED_S = 9  # A worker counts as silent after 5 s.
LONG_S = 10 * PATIENCE_S

PTRACE_DETACH, PTRACE_SEIZE, PTRACE_INTERRUPT = 17, 0x4206, 0x4207
WAIT_FOR_THREADS = 0x40000000  # `__WALL`


@contextmanager
def stopped_connection_thread(node: Node) -> Iterator[None]:
    """Stops the node's only connection thread, as a debugger would. A signal would stop all threads."""
    threads = Path(f"/proc/{node.process.pid}/task").iterdir()
    [thread] = [int(path.name) for path in threads if (path / "comm").read_text() == "connections-0\n"]
    ptrace = ctypes.CDLL(None).ptrace
    if ptrace(PTRACE_SEIZE, thread, None, None) != 0:
        pytest.skip(machine("this user may not trace a process"))
    assert ptrace(PTRACE_INTERRUPT, thread, None, None) == 0
    os.waitpid(thread, WAIT_FOR_THREADS)
    try:
        yield
    finally:
        ptrace(PTRACE_DETACH, thread, None, None)


@contextmanager
def running_call(node: Node, resource: str) -> Iterator[None]:
    """A worker that knows only this node holds a slot, and sends heartbeats until the block ends."""
    request = permit_pb2.AcquirePermitRequest(resource=resource, request_id=f"{SESSION}-1")
    grant = node.permits.AcquirePermit(request, metadata=[("tollgate-session", SESSION)], timeout=PATIENCE_S).granted
    heartbeat = permit_pb2.HeartbeatRequest(session_id=SESSION, permit_ids=[grant.permit_id])
    has_ended = threading.Event()

    def send_heartbeats() -> None:
        while not has_ended.wait(0.25):
            with suppress(grpc.RpcError):
                node.permits.Heartbeat(heartbeat, timeout=2)

    worker = threading.Thread(target=send_heartbeats)
    worker.start()
    try:
        yield
    finally:
        has_ended.set()
        worker.join()


@pytest.mark.skipif(sys.platform != "linux", reason="the test stops a thread with Linux's ptrace")
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_a_live_worker_keeps_its_slot_while_a_connection_thread_stands_still(role: str, tmp_path: Path) -> None:
    cluster = Cluster(tmp_path).with_slow_heartbeats()
    for node in cluster.nodes:
        node.environment = {**node.environment, "TOLLGATE_CONNECTION_THREADS": "1"}
    with cluster:
        leader = cluster.leader()
        lagging = leader if role == "leader" else cluster.followers()[0]
        limit = slots(1, lease=LONG_S)
        limit.concurrency.unanswered_hold.CopyFrom(seconds(0))
        resource = resource_pb2.Resource(name="llm", limits=[limit])
        leader.resources.CreateResource(resource_pb2.CreateResourceRequest(resource=resource), timeout=PATIENCE_S)

        with running_call(lagging, "llm"):
            request = permit_pb2.AcquirePermitRequest(resource="llm", max_wait=seconds(LONG_S))
            waiting = leader.permits.AcquirePermit.future(request, timeout=LONG_S)
            assert eventually(lambda: usage(leader).waiting)
            holders = [slot.permit_id for slot in usage(leader).held]
            with stopped_connection_thread(lagging):
                time.sleep(STOPPED_S)
            assert [slot.permit_id for slot in usage(leader).held] == holders
            assert not waiting.done()

        # The thread has caught up, so real silence counts again.
        assert waiting.result(PATIENCE_S).HasField("granted")


def usage(node: Node) -> resource_pb2.GetResourceUsageResponse:
    return node.resources.GetResourceUsage(resource_pb2.GetResourceUsageRequest(name="llm"), timeout=PATIENCE_S)
