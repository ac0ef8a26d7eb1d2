"""The sample programs and files that the manual names, against real nodes. test_manual.py runs its pages."""

import asyncio
import functools
import json
import math
import os
import pathlib
import re
import runpy
import shutil
import signal
import socket
import subprocess
import sys
import uuid
from collections import deque
from concurrent.futures import ThreadPoolExecutor, wait

import grpc
import pytest
from tollgate.v1 import permit_pb2, permit_pb2_grpc, resource_pb2

from fixtures.cluster import Cluster, until_answered
from fixtures.limits import seconds
from fixtures.projects import BUILD, JVM_FLAGS, PROTOS, build
from harness import eventually, free_ports, stopping
from harness.sandbox import ROOT, blocks
from stub_worker import PATH, WAIT_S, Call, create_resource, held

WORKERS = ROOT / "docs/examples/workers"
SHORT_WORKERS = ["short-python", "go", "node"]
COMPLETE_WORKERS = ["python", "java"]
ALL_WORKERS = SHORT_WORKERS + COMPLETE_WORKERS
HTTP_SAMPLE = blocks("docs/guides/other-languages.md")[-1][1]
NOT_SERVING = b"\x08\x02"  # An encoded HealthCheckResponse.
DONE = "call HubSpot now\n"
# Optimising gRPC would take longer than the run. The standard library keeps its flags, so that it comes from Go's cache.
GO_FLAGS = ["-gcflags=google.golang.org/...=-N -l -dwarf=false", "-gcflags=golang.org/...=-N -l -dwarf=false", "-ldflags=-w"]


@pytest.fixture(scope="module")
def beside_dev(tmp_path_factory):
    """Runs commands beside `tollgate dev`: in a network of its own, where the ports that the docs name are free."""
    own_network = subprocess.run(["unshare", "-rn", "ip", "link", "set", "lo", "up"]).returncode == 0
    unshare = ["unshare", "-rn", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"] if own_network else []
    command = [*unshare, os.environ["TOLLGATE"], "dev", "--data-dir", str(tmp_path_factory.mktemp("dev"))]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as dev:
        try:
            assert any("Ctrl-C" in line for line in dev.stdout), "tollgate dev has ended"
            enter = ["nsenter", f"--target={dev.pid}", "--user", "--net", "--preserve-credentials"] if own_network else []

            def run(*command, **options):
                return subprocess.run([*enter, *command], cwd=ROOT, capture_output=True, text=True, timeout=120, **options)

            # A sample may call any node, so each must know the leader.
            ready = [f"http://127.0.0.1:{port}/readyz" for port in (7602, 7612, 7622)]
            waited = run("curl", "-sSf", "--noproxy", "*", "--fail-early", "--retry", "60", "--retry-delay", "1", *ready)
            assert waited.returncode == 0, waited.stderr
            yield run
        finally:
            dev.terminate()


def test_the_example_preset_is_valid(beside_dev):
    ended = beside_dev(os.environ["TOLLGATE"], "preset", "check", "deploy/preset.example.toml")
    assert ended.returncode == 0, ended.stderr


def test_the_backup_can_be_applied(beside_dev, tmp_path):
    if shutil.which("jq") is None:
        pytest.skip("jq is missing")
    environment = os.environ | {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    (tmp_path / "tollgate").symlink_to(os.environ["TOLLGATE"])
    script = 'cd "$1" && "$2" && tollgate resource apply --dry-run -f resources-*.toml'
    ended = beside_dev("sh", "-c", script, "sh", str(tmp_path), str(ROOT / "deploy/backup.sh"), env=environment)
    assert ended.returncode == 0, ended.stderr
    assert "hubspot/acme" in ended.stdout


@functools.cache
def sample(name):
    """Builds a sample worker, and returns its command."""
    if name == "python":
        return [sys.executable, str(WORKERS / "python" / "worker.py")]
    if name == "short-python":
        return [sys.executable, str(WORKERS / "python" / "short_worker.py")]
    if name == "node":
        directory = build(WORKERS / "node", ["npm", "install", "--silent", "--no-audit", "--no-fund"])
        return ["node", str(directory / "worker.js")]
    if name == "go":
        generate = [sys.executable, "-m", "grpc_tools.protoc", "-I", str(ROOT / "proto"), "--go_out=.", "--go-grpc_out=."]
        directory = build(
            WORKERS / "go",
            # The generators are tools in go.mod, so they share one compiled version of protobuf with the worker.
            ["go", "install", *GO_FLAGS, "tool"],
            [*generate, *PROTOS],
            ["go", "build", *GO_FLAGS, "-o", "worker", "."],
        )
        return [str(directory / "worker")]
    sources = BUILD / "java" / "src" / "main"
    shutil.copytree(ROOT / "proto/tollgate/v1", sources / "protobuf/tollgate/v1", dirs_exist_ok=True)
    (sources / "java").mkdir(exist_ok=True)
    shutil.copy(WORKERS / "java" / "Worker.java", sources / "java")
    directory = build(WORKERS / "java", ["mvn", "--quiet", "--batch-mode", "compile"])
    return ["java", *JVM_FLAGS, "-cp", f"{directory}/target/classes:{directory}/target/dependency/*", "Worker"]


@pytest.fixture(scope="module")
def short_scenarios(cluster):
    """Runs the scenarios of all short workers at once, because they mostly wait for keepalive or a lease."""
    with ThreadPoolExecutor() as pool:
        builds = {name: pool.submit(sample, name) for name in SHORT_WORKERS}
        wait(builds.values())

        def run(name, scenario, *arguments):
            scenario(builds[name].result(), *arguments)  # This raises the build's skip, if a tool is missing.

        return {
            name: {
                "failover": pool.submit(run, name, survive_a_frozen_and_a_killed_leader),
                "lease": pool.submit(run, name, reach_the_end_of_the_lease, cluster, f"lease/{name}"),
            }
            for name in SHORT_WORKERS
        }


@pytest.mark.parametrize("name", SHORT_WORKERS)
def test_a_short_worker_survives_a_frozen_and_a_killed_leader(short_scenarios, name):
    short_scenarios[name]["failover"].result()


@pytest.mark.parametrize("name", SHORT_WORKERS)
def test_a_short_worker_ends_its_call_with_its_lease(short_scenarios, name):
    short_scenarios[name]["lease"].result()


@pytest.mark.parametrize("name", ALL_WORKERS)
def test_a_worker_reports_its_route_and_the_body_of_an_error(cluster, name):
    plain, salesforce = f"route/{name}", f"body/{name}"
    create_resource(cluster, plain)
    create_resource(cluster, salesforce, feedback={"vendor": "salesforce"})
    with Call(sample(name), cluster.nodes, plain) as first, Call(sample(name), cluster.nodes, salesforce) as second:
        first.respond(429, {"Retry-After": "3600"})
        second.respond(403, {"Retry-After": "3600"}, b'[{"errorCode": "REQUEST_LIMIT_EXCEEDED", "message": "TotalRequests Limit exceeded."}]')
        assert (first.result(), second.result()) == ((0, "429\n"), (0, "403\n")), first.errors + second.errors
    assert acquire(cluster.leader(), plain).denied.calls.operation == "GET /contacts"
    assert acquire(cluster.leader(), salesforce).denied.reason == permit_pb2.DENIAL_REASON_PAUSED


@pytest.mark.parametrize("name", ALL_WORKERS)
def test_the_refusal_of_a_slow_call_holds_only_its_operation(cluster, name):
    resource, node = f"slow/{name}", cluster.leader()
    refuse_a_slow_call(sample(name), cluster, resource, "export")
    assert acquire(node, resource, "export").denied.reason == permit_pb2.DENIAL_REASON_PAUSED, "the feedback was lost"
    assert acquire(node, resource, "search").HasField("granted")


@pytest.mark.parametrize("name", ALL_WORKERS)
@pytest.mark.parametrize("path", ["/v62.0/reports/{id}/export/?page=1", "/files/{id}" + "/folder" * 40], ids=["short", "long"])
def test_the_refusal_of_a_slow_call_without_labels_holds_only_its_endpoint(cluster, name, path):
    resource, node = f"unlabelled/{name}-{len(path)}", cluster.leader()
    refuse_a_slow_call(sample(name), cluster, resource, path=path.format(id=42))
    assert acquire(node, resource).HasField("granted"), "the refusal holds other endpoints"
    assert acquire(node, resource, path=path.format(id=43)).denied.reason == permit_pb2.DENIAL_REASON_PAUSED, "the feedback was lost"


@pytest.mark.parametrize("name", ALL_WORKERS)
def test_a_worker_keeps_its_slot_only_if_the_vendor_may_still_be_working(cluster, name):
    resource, node = f"broken/{name}", cluster.leader()
    create_resource(cluster, resource, lease=300)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        environment = os.environ | {"TOLLGATE_NODES": cluster.addresses, "VENDOR_TOKEN": "token"}
        command = [*sample(name), resource, f"http://127.0.0.1:{closed.getsockname()[1]}/"]
        errors = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=WAIT_S).stderr
    assert re.search("ConnectE|ECONNREFUSED|dial tcp", errors), errors
    assert not held(node, resource)

    with Call(sample(name), cluster.nodes, resource) as call:
        call.respond(200, {"Content-Length": "10"})  # The connection closes before the body.
        assert call.result() == (1, ""), call.errors
    request = resource_pb2.GetResourceUsageRequest(name=resource)
    assert node.resources.GetResourceUsage(request, timeout=WAIT_S).held[0].HasField("free_in")
    assert "could not re" not in call.errors


def errors_of_a_run(name, address):
    environment = os.environ | {"TOLLGATE_NODES": address, "VENDOR_TOKEN": "token"}
    command = [*sample(name), "any", f"http://{address}/"]
    return subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=WAIT_S).stderr


@pytest.mark.parametrize("name", SHORT_WORKERS)
def test_a_short_worker_says_why_it_reaches_no_node(name):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        assert "refused" in errors_of_a_run(name, f"127.0.0.1:{closed.getsockname()[1]}").lower()


@pytest.mark.parametrize("name", SHORT_WORKERS)
def test_a_short_worker_uses_a_load_balancer_although_one_node_is_unready(name):
    class Denying(permit_pb2_grpc.PermitServiceServicer):
        def AcquirePermit(self, request, context):
            return permit_pb2.AcquirePermitResponse(denied={})

    watch = grpc.unary_stream_rpc_method_handler(lambda request, context: iter([NOT_SERVING]))
    server = grpc.server(ThreadPoolExecutor(2), [grpc.method_handlers_generic_handler("grpc.health.v1.Health", {"Watch": watch})])
    permit_pb2_grpc.add_PermitServiceServicer_to_server(Denying(), server)
    address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    server.start()
    try:
        assert "no permit" in errors_of_a_run(name, address)
    finally:
        server.stop(None)


@pytest.fixture(scope="module", params=COMPLETE_WORKERS)
def worker(request):
    """The command of a sample that renews its lease."""
    return sample(request.param)


@pytest.fixture(scope="module")
def scenarios(worker):
    """Runs all scenarios at once, each in its own cluster, because they mostly wait for a lease to pass."""
    with ThreadPoolExecutor() as pool:
        return {
            "killed_leader": pool.submit(outlast_a_lease, worker, signal.SIGKILL),
            "stopped_leader": pool.submit(outlast_a_lease, worker, signal.SIGSTOP),
            "ended_permit": pool.submit(end_the_permit, worker),
            "stopped_cluster": pool.submit(stop_the_cluster, worker),
            "broken_node": pool.submit(close_every_connection, worker),
        }


@pytest.mark.parametrize("scenario", ["killed_leader", "stopped_leader"])
def test_a_worker_keeps_its_slot_when_the_leader_fails(scenarios, scenario):
    scenarios[scenario].result()


@pytest.mark.parametrize("scenario", ["ended_permit", "stopped_cluster"])
def test_a_worker_stops_its_call_when_its_lease_is_lost(scenarios, scenario):
    scenarios[scenario].result()


def test_a_worker_keeps_reconnecting_during_an_outage(scenarios):
    scenarios["broken_node"].result()


def test_concurrent_calls_of_the_python_worker_leave_a_dead_node():
    tried = []

    async def attempt(node, _):
        tried.append(node)
        assert tried.count("dead") <= 3
        await asyncio.sleep(0)
        if node == "dead":
            raise grpc.aio.AioRpcError(grpc.StatusCode.UNAVAILABLE, None, None)
        return node

    async def run():
        worker = runpy.run_path(str(WORKERS / "python" / "worker.py"))["Worker"](None)
        worker.nodes = deque(["dead", "second", "third"])
        return await asyncio.gather(*(worker.retry(attempt, math.inf) for _ in range(3)))

    assert asyncio.run(run()) == ["second"] * 3


def survive_a_frozen_and_a_killed_leader(worker):
    with Cluster() as cluster:
        for failure in (signal.SIGSTOP, signal.SIGKILL):
            running, starting = f"running/{failure.value}", f"starting/{failure.value}"
            create_resource(cluster, running, lease=300)
            create_resource(cluster, starting, lease=300)
            first = cluster.enter_context(Call(worker, cluster.nodes, running))
            first.wait_for_request()
            leader = cluster.leader()
            survivor = next(node for node in cluster.nodes if node is not leader)
            leader.process.send_signal(failure)

            first.respond(429, {"Retry-After": "3600"})
            second = cluster.enter_context(Call(worker, cluster.nodes, starting))
            second.respond(200)
            assert first.result() == (0, "429\n"), first.errors
            assert second.result() == (0, "200\n"), second.errors
            assert not held(survivor, running) and not held(survivor, starting), first.errors + second.errors
            assert acquire(survivor, running).denied.reason == permit_pb2.DENIAL_REASON_PAUSED, "the feedback was lost"
            if failure == signal.SIGSTOP:
                leader.process.send_signal(signal.SIGCONT)
                held(leader, running)  # The old leader answers only once it follows the new one.


def reach_the_end_of_the_lease(worker, cluster, resource):
    create_resource(cluster, resource, lease=10)
    with Call(worker, cluster.nodes, resource) as call:
        assert call.hung_up.wait(WAIT_S), "the call continued without a lease"
        assert call.result() == (1, ""), call.errors
        assert "could not re" not in call.errors


def refuse_a_slow_call(worker, cluster, resource, *operation, path=PATH):
    """The vendor responds with 429 after the worker's permit has ended."""
    node = cluster.leader()
    create_resource(cluster, resource, lease=None, settle_within=seconds(0.2))
    with Call(worker, cluster.nodes, resource, *operation, path=path) as call:
        call.wait_for_request()
        # The witness is younger than the worker's permit, so it ends later.
        witness = acquire(node, resource, "witness").granted.permit_id
        assert eventually(lambda: has_ended(node, witness))
        call.respond(429, {"Retry-After": "3600"})
        assert call.result() == (0, "429\n"), call.errors


def outlast_a_lease(worker, failure):
    with Cluster() as cluster:
        for name in ("vendor/slow", "vendor/witness", "vendor/later"):
            create_resource(cluster, name)
        leader = cluster.leader()
        survivors = [node for node in cluster.nodes if node is not leader]
        nodes, survivor = [leader, *survivors], survivors[0]  # The workers try the leader first.

        slow = cluster.enter_context(Call(worker, nodes, "vendor/slow"))
        slow.wait_for_request()
        [permit_id] = held(survivor, "vendor/slow")
        leader.process.send_signal(failure)
        later = cluster.enter_context(Call(worker, nodes, "vendor/later"))
        later.respond(200)

        # The witness has the same lease, starts later and is never renewed. When it has expired, the call has outlasted its lease.
        assert acquire(survivor, "vendor/witness").HasField("granted")
        assert eventually(lambda: not held(survivor, "vendor/witness"), WAIT_S)
        assert held(survivor, "vendor/slow") == [permit_id], "the worker did not renew its lease"

        slow.respond(429, {"Retry-After": "3600"})
        assert slow.result() == (0, "429\n"), slow.errors
        assert not held(survivor, "vendor/slow")
        assert acquire(survivor, "vendor/slow").denied.reason == permit_pb2.DENIAL_REASON_PAUSED, "the feedback was lost"
        assert later.result() == (0, "200\n"), later.errors


def end_the_permit(worker):
    with Cluster(ports=free_ports(nodes=1)) as cluster:
        create_resource(cluster, "vendor/slow")
        call = cluster.enter_context(Call(worker, cluster.nodes, "vendor/slow"))
        call.wait_for_request()
        [permit_id] = held(cluster.leader(), "vendor/slow")
        cluster.command("release", permit_id)
        assert call.result() == (1, ""), call.errors
        assert "the lease is lost" in call.errors and "could not re" not in call.errors


def stop_the_cluster(worker):
    with Cluster() as cluster:
        create_resource(cluster, "vendor/slow")
        call = cluster.enter_context(Call(worker, cluster.nodes, "vendor/slow"))
        call.wait_for_request()
        for node in cluster.nodes:
            node.process.send_signal(signal.SIGSTOP)
        assert call.hung_up.wait(WAIT_S), "the call continued without a lease"
        for node in cluster.nodes:
            node.process.send_signal(signal.SIGCONT)
        assert call.result() == (1, ""), call.errors
        assert "the lease is lost" in call.errors


def close_every_connection(worker):
    with socket.create_server(("127.0.0.1", 0)) as node:
        node.settimeout(WAIT_S)
        address = f"127.0.0.1:{node.getsockname()[1]}"
        environment = os.environ | {"TOLLGATE_NODES": address, "VENDOR_TOKEN": "token"}
        with stopping(subprocess.Popen([*worker, "vendor/any", f"http://{address}/"], env=environment)):
            # With gRPC's default backoff, the worker connects at most nine times before it gives up.
            for _ in range(12):
                node.accept()[0].close()


def acquire(node, resource, operation="", path=PATH):
    request = permit_pb2.AcquirePermitRequest(resource=resource, operation=operation, request_id=str(uuid.uuid4()), path=path)
    return until_answered(lambda: node.permits.AcquirePermit(request, timeout=5))


def has_ended(node, permit_id):
    """Whether a permit without slots has ended. Its renewal fails either way."""
    with pytest.raises(grpc.RpcError) as failure:
        node.permits.RenewPermit(permit_pb2.RenewPermitRequest(permit_id=permit_id), timeout=WAIT_S)
    return "PERMIT_ENDED" in str(failure.value.trailing_metadata())


def test_the_plain_http_sample_acquires_and_releases_a_permit(beside_dev):
    done = beside_dev("sh", "-c", HTTP_SAMPLE)
    assert done.returncode == 0 and done.stdout.startswith(DONE) and "held_for" in done.stdout, done


def test_the_plain_http_sample_reports_the_refusal_of_a_slow_call(cluster):
    node = cluster.leader()
    create_resource(cluster, "slow/http", lease=None, settle_within=seconds(0))  # Every permit ends at once.
    script = HTTP_SAMPLE.replace("127.0.0.1:7600", node.client).replace("hubspot/acme", "slow/http")
    script = script.replace('"status": 200', '"status": 429, "headers": {"retry-after": "3600"}')
    done = subprocess.run(["sh", "-c", script], capture_output=True, text=True, timeout=WAIT_S)
    assert done.returncode == 0 and "409" in done.stderr, done
    assert acquire(node, "slow/http", "search").denied.reason == permit_pb2.DENIAL_REASON_PAUSED
    assert acquire(node, "slow/http", "export").HasField("granted")


def test_each_field_in_the_openapi_document_has_one_type(beside_dev):
    objects = []
    json.loads(beside_dev("curl", "-s", "http://127.0.0.1:7600/openapi.json").stdout, object_hook=objects.append)
    assert any("x-also-accepts" in schema for schema in objects)
    assert [schema for schema in objects if isinstance(schema.get("type"), list) and len({*schema["type"]} - {"null"}) > 1] == []


@pytest.mark.slow
def test_a_generated_java_client_acquires_and_releases_a_permit(beside_dev, tmp_path):
    (tmp_path / "api.json").write_text(beside_dev("curl", "-s", "http://127.0.0.1:7600/openapi.json").stdout)
    shutil.rmtree(BUILD / "openapi", ignore_errors=True)
    commands = [
        "mvn -q -B dependency:copy -Dartifact=org.openapitools:openapi-generator-cli:7.27.0 -DoutputDirectory=.",
        f"java -jar openapi-generator-cli-7.27.0.jar generate -i {tmp_path}/api.json -g java --library native",
        "mvn -q -B compile dependency:copy-dependencies",
    ]
    built = build(pathlib.Path(__file__).parent / "openapi", *map(str.split, commands))
    beside_dev(os.environ["TOLLGATE"], "resource", "create", "generated", "--limit=1 at once")
    done = beside_dev("java", *JVM_FLAGS, "-cp", f"{built}/target/classes:{built}/target/dependency/*", f"{built}/Worker.java")
    assert done.stdout == "granted\n" * 2, done.stderr
