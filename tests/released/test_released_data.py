"""What an earlier version stored opens whole: definitions, use of limits, held permits, request ids, results, audit events.

Its backup can be restored.
"""

import json
import shutil
import socket
import sys
import time

import grpc
import pytest
from google.protobuf.json_format import MessageToDict
from tollgate.v1 import permit_pb2, resource_pb2, token_pb2, token_pb2_grpc

from fixtures.cluster import Cluster
from fixtures.command_line import output, tollgate
from fixtures.limits import seconds
from harness import PATIENCE_S, RELEASED, clock_set_back, machine, unpack_released

ARCHIVES = sorted(RELEASED.glob("*/data.tar.xz"))
# These versions had no backups.
ARCHIVES_WITH_BACKUP = [path for path in ARCHIVES if path.parent.name not in ("0.1.0", "0.2.0")]

# Told in the data, as members' addresses.
PORTS = [range(first, first + 3) for first in (9600, 9610, 9620)]

# What is measured anew with each answer.
PASSING = {"left", "toldAgo", "openFor", "fullIn", "freeIn", "roomIn", "heldFor", "leaseLeft", "settleablePermits"}
# Statistics of recent requests, which only the leader's memory holds.
NOT_STORED = {"times", "blocked"}
# Resources whose rate was reduced after refusals.
PACED = ("paced", "restricted")


def set_clocks_back(cluster, expected):
    """Lets the nodes start two seconds after the stored cluster was killed."""
    clock = clock_set_back(expected["wall"], cluster.directory)
    for node in cluster.nodes:
        node.environment = clock


def until_free(ports):
    """Another run of this test may have them."""
    deadline = time.monotonic() + PATIENCE_S
    for port in ports:
        while True:
            with socket.socket() as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                try:
                    probe.bind(("127.0.0.1", port))
                    break
                except OSError:
                    assert time.monotonic() < deadline, f"port {port} is taken, and the data names it"
            time.sleep(0.1)


@pytest.fixture(scope="module", params=ARCHIVES, ids=lambda path: path.parent.name)
def stored(request, tmp_path_factory):
    """A cluster that an earlier version left, and what must be found there."""
    directory = tmp_path_factory.mktemp("stored")
    expected = unpack(request.param, directory)
    until_free(port for ports in PORTS for port in ports)
    cluster = Cluster(directory, PORTS)
    set_clocks_back(cluster, expected)
    with cluster:
        yield cluster, expected
        ended = [node.number for node in cluster.nodes if not node.alive()]
        assert not ended, f"nodes {ended} ended; logs are in {directory}"


@pytest.fixture(scope="module", params=ARCHIVES_WITH_BACKUP, ids=lambda path: path.parent.name)
def restored(request, tmp_path_factory):
    """A new cluster with the backup of an earlier version, what must be found there, and the output of `restore`."""
    directory = tmp_path_factory.mktemp("restored")
    expected = unpack(request.param, directory)
    cluster = Cluster()
    set_clocks_back(cluster, expected)
    with cluster:
        yield cluster, expected, output("restore", directory / "cluster.backup", "--timeout", "50s", cluster=cluster)


def unpack(path, directory):
    """Unpacks stored data, and returns what must be found in it."""
    if sys.platform != "linux" or not shutil.which("cc"):
        pytest.skip(machine("stored data is not opened: to set its clock back takes Linux and a C compiler"))
    return unpack_released(path, directory)


def differences(was, now, path):
    """What was told, and is told otherwise or not at all. More may be told."""
    if isinstance(was, dict):
        for key in was.keys() - PASSING - NOT_STORED:
            yield from differences(was[key], now.get(key) if isinstance(now, dict) else None, f"{path}.{key}")
    elif isinstance(was, list) and isinstance(now, list) and len(was) == len(now):
        for index, pair in enumerate(zip(was, now, strict=True)):
            yield from differences(*pair, f"{path}[{index}]")
    elif was != now:
        yield f"{path} was {was}, is {now}"


def test_definitions_and_conditions_survive_an_upgrade(stored):
    cluster, expected = stored
    for name, was in expected["resources"].items():
        now = cluster.leader().resources.GetResource(resource_pb2.GetResourceRequest(name=name), timeout=PATIENCE_S)
        assert not list(differences(was, MessageToDict(now), name))


def test_tokens_survive_an_upgrade(stored):
    cluster, expected = stored
    tokens = token_pb2_grpc.TokenServiceStub(cluster.leader().channel)
    now = tokens.ListTokens(token_pb2.ListTokensRequest(), timeout=PATIENCE_S).tokens
    assert not list(differences(expected.get("tokens", []), [MessageToDict(token) for token in now], "tokens"))


def test_audit_events_survive_an_upgrade(stored):
    cluster, expected = stored
    if "audit" in expected:  # Versions before 0.3.0 kept none.
        was = expected["audit"]["events"]
        # The newest come first, and an upgrade may add some.
        now = output("audit", cluster=cluster)["events"][-len(was) :]
        assert not list(differences(was, now, "audit"))


def test_the_usage_of_limits_survives_an_upgrade(stored):
    cluster, expected = stored
    for name, was in expected["usage"].items():
        request = resource_pb2.GetResourceUsageRequest(name=name)
        now = MessageToDict(cluster.leader().resources.GetResourceUsage(request, timeout=PATIENCE_S))
        if name == "filler":  # It refills by the second.
            assert int(now["limits"][0]["counters"][0]["used"]) > 1000
        elif name in PACED:  # Its pace recovers within seconds.
            assert not list(differences(was["limits"], now["limits"], name))
        elif name == "fewer/slots" and was["limits"][1]["counters"][0]["amount"] == "8":
            # Rules 6 end the estimate with which 0.5.0 had lowered its slots.
            assert list(differences(was, now, name)) == ["fewer/slots.limits[1].counters[0].amount was 8, is 20"]
        else:
            assert not list(differences(was, now, name))


def test_a_retry_after_an_upgrade_returns_the_original_permit(stored):
    cluster, expected = stored
    request = permit_pb2.AcquirePermitRequest(
        resource="all/kinds", operation="leak/x", consumer="crm/1", request_id="held-3", attempt=1
    )
    request.lease.CopyFrom(seconds(86_400))
    request.max_wait.CopyFrom(seconds(5))
    request.amounts["input_tokens"] = 103
    answer = cluster.leader().permits.AcquirePermit(request, timeout=PATIENCE_S)
    assert answer.granted.permit_id == expected["held"][2]["permitId"]
    assert answer.granted.replayed


def test_a_shared_result_survives_an_upgrade(stored):
    cluster, expected = stored
    kept = expected["result"]
    request = permit_pb2.AcquirePermitRequest(resource="all/kinds", consumer="crm/0", coalesce_key=kept["coalesce_key"])
    answer = cluster.leader().permits.AcquirePermit(request, timeout=PATIENCE_S)
    assert answer.result.result.decode() == kept["bytes"]


def test_permits_from_before_an_upgrade_can_be_released_once(stored):
    cluster, expected = stored
    permits = cluster.leader().permits
    for held in expected["held"]:
        permits.ReleasePermit(permit_pb2.ReleasePermitRequest(permit_id=held["permitId"]), timeout=PATIENCE_S)
    ended = permit_pb2.ReleasePermitRequest(permit_id=expected["released"]["permitId"])
    with pytest.raises(grpc.RpcError) as refused:
        permits.ReleasePermit(ended, timeout=PATIENCE_S)
    assert refused.value.code() == grpc.StatusCode.FAILED_PRECONDITION


def test_a_restore_reports_what_the_backup_held(restored):
    _, expected, report = restored
    tokens = len(expected["tokens"])
    instances = sum(int(resource.get("instances", 0)) for resource in expected["resources"].values())
    names = expected["resources"].keys() | expected["usage"].keys()
    backup = {"cluster": "fixture", "resources": len(names) + instances, "tokens": tokens}
    was = {"backup": backup, "paused": True, "tokens_added": tokens, "tokens_skipped": 0}
    assert not list(differences(was, report, "restore"))
    assert {"use_aged_by_seconds", "use_unknown_until"} <= report.keys()


def test_a_backup_brings_back_definitions_conditions_and_tokens(restored):
    test_definitions_and_conditions_survive_an_upgrade(restored[:2])
    test_tokens_survive_an_upgrade(restored[:2])


def test_a_backup_brings_back_the_use_of_limits_but_no_permits(restored):
    cluster, expected, _ = restored
    for name, was in expected["usage"].items():
        request = resource_pb2.GetResourceUsageRequest(name=name)
        now = MessageToDict(cluster.leader().resources.GetResourceUsage(request, timeout=PATIENCE_S))
        assert "held" not in now
        if name == "filler":  # It refills by the second.
            assert int(now["limits"][0]["counters"][0]["used"]) > 1000
        elif name in PACED:  # The restore adds to its daily use the most that its shorter limit allowed since the backup.
            assert int(now["limits"][0]["counters"][0]["used"]) > int(was["limits"][0]["counters"][0]["used"])
        else:
            slots = {limit["name"] for limit in was["resource"]["limits"] if "concurrency" in limit}
            assert not any("used" in it for limit in now["limits"] if limit["limit"] in slots for it in limit.get("counters", []))
            lasting = {"limits": [{} if limit["limit"] in slots else limit for limit in was["limits"]]}
            lasting |= {"budgets": was["budgets"]} if "budgets" in was else {}
            assert not list(differences(lasting, now, name))


def test_a_restored_resource_is_paused(restored):
    cluster, _, _ = restored
    acquire = ["acquire", "with/keys", "--output", "json"]
    assert json.loads(tollgate(*acquire, cluster=cluster).stdout)["reason"] == "paused"
