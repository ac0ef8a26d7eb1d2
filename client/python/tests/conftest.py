import gc

import pytest
from cluster import Cluster
from fake import Fake
from harness.skips import pytest_terminal_summary  # noqa: F401

import tollgate_client as tollgate
from tollgate_client.engine import grant
from tollgate_client.engine.tries import Tries

# With the default threshold, garbage collection takes a third of the time for importing the SDKs.
gc.set_threshold(50_000)


def pytest_collection_finish():
    """Keeps the imported SDKs out of later collections, which would stall the clients' threads."""
    gc.freeze()


@pytest.fixture(params=["stream", "single-requests"])
def way(request, monkeypatch):
    """How clients talk to fake nodes."""
    monkeypatch.setattr(Fake, "streams", request.param == "stream")
    return request.param


@pytest.fixture
def node(way):
    with Fake() as fake:
        yield fake


@pytest.fixture
def client(node):
    with tollgate.Client(node.address) as client:
        if node.streams:
            # The first one makes do without a stream.
            client.permit("warm-up").release()
            node.wait_for(lambda: node.released and client._cluster._streams._current)
            node.forget()
        yield client


@pytest.fixture
def quick_renewals(monkeypatch):
    """Leases are renewed often, without being so short that a busy machine loses them."""
    monkeypatch.setattr(grant, "RENEW_AFTER", 0.001)


@pytest.fixture
def three_tries(monkeypatch):
    """The deadline of a call passes during its third try, however long the tries take."""
    failed = Tries.failed
    monkeypatch.setattr(Tries, "failed", lambda it, fault, now, end: failed(it, fault, now if it.number < 3 else end, end))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Three real nodes. Few modules need them, and idle nodes use processor time."""
    with Cluster(tmp_path_factory.mktemp("cluster")).with_slow_heartbeats() as cluster:
        yield cluster
