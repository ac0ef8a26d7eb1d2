"""Starts Tollgate and the systems that it is compared with. Each load checks that the answers were real grants or writes."""

import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from cluster import Build, Cluster
from gubernator import DAY_MS, KEY, start_members
from h2load import Method, acquire_permit, field, floor, in_batches, metric
from harness import InvalidRun, free_address, free_port, serving
from install import PEERS, find, from_conda_forge, throttlecrab_from_crates_io
from load import Load, Shape
from valkey import FSYNC, TOKEN_BUCKET, Valkey, start_with_replicas

# The capacity of each bucket, and its refill per second: more than any run can use.
AMPLE = 1_000_000_000


class System(NamedTuple):
    description: str
    pid: int
    """The process that receives the calls."""
    load: Load


def tollgate(stack: ExitStack, build: Build, nodes: int, shape: Shape) -> System:
    cluster = stack.enter_context(Cluster(build, nodes=nodes))
    durability = "quorum and fsync" if nodes > 1 else "fsync"
    return permit_service(durability, cluster.leader().process.pid, acquire_permit(cluster), shape)


def tollgate_and_floor(stack: ExitStack, build: Build, shape: Shape) -> dict[str, System]:
    """Three nodes, and a bare gRPC server that gets the same requests and sends the same responses."""
    cluster = stack.enter_context(Cluster(build))
    real = acquire_permit(cluster)
    bare, pid = stack.enter_context(floor(cluster, real))
    return {
        "Tollgate": permit_service("quorum and fsync", cluster.leader().process.pid, real, shape),
        "the floor": permit_service("decides nothing", pid, bare, shape),
    }


def permit_service(description: str, pid: int, acquire: Method, shape: Shape) -> System:
    method = in_batches(acquire, shape.calls_per_message) if shape.calls_per_message > 1 else acquire
    return System(f"`{method.path.split('/')[-1]}`, {description}", pid, grpc_load(method, shape))


def throttlecrab(stack: ExitStack, _directory: Path, shape: Shape) -> System:
    program = find("throttlecrab-server", throttlecrab_from_crates_io)
    grpc, http = free_port(), free_port()
    listen = ["--grpc", "--grpc-host=127.0.0.1", f"--grpc-port={grpc}", "--http", "--http-host=127.0.0.1", f"--http-port={http}"]
    pid = start(stack, program, *listen, "--log-level=warn")

    def allowed() -> float:
        return metric(f"127.0.0.1:{http}", "throttlecrab_requests_allowed")

    when_ready(allowed)
    # Key, burst, count per period, period in seconds, quantity. It refills at most one token a nanosecond.
    request = field(1, b"bench") + field(2, AMPLE) + field(3, AMPLE) + field(4, 1) + field(5, 1)
    method = Method(f"127.0.0.1:{grpc}", "/throttlecrab.RateLimiter/Throttle", request, allowed)
    return System("memory only", pid, grpc_load(method, shape))


def redis(stack: ExitStack, directory: Path, shape: Shape) -> System:
    server = stack.enter_context(Valkey(directory, *FSYNC, product="redis"))
    bucket = bucket_command(server)

    def send(calls: int) -> float:
        return server.benchmark(shape.connections, calls, "-P", shape.calls_per_message, *bucket)

    return System(f"{server.version()}, a Lua token bucket, `appendfsync always`", server.process.pid, Load(send, server.grants))


def valkey(stack: ExitStack, directory: Path, shape: Shape) -> System:
    primary, *_ = start_with_replicas(stack, directory)
    # `WAITAOF 1 1` returns when the primary and one replica have synced the connection's writes. Alone, it can stall for up
    # to a second: a replica that reads a write together with the request for its offset answers before it syncs, and reports
    # again only once a second. After `WAIT`, the replica has synced, and `WAITAOF` asks it again.
    waits = [";", "WAIT", 1, 0, ";", "WAITAOF", 1, 1, 0]
    # The waits are sent together with the calls, so that a message takes one round trip, as it does with Tollgate.
    message = [shape.calls_per_message, *bucket_command(primary), *waits]

    def send(calls: int) -> float:
        messages = calls // shape.calls_per_message
        return primary.benchmark(shape.connections, calls + messages * waits.count(";"), "--", *message)

    description = f"{primary.version()}, a Lua token bucket, `appendfsync always`, `WAIT 1` and `WAITAOF 1 1` in each message"
    return System(description, primary.process.pid, Load(send, primary.grants))


def bucket_command(server: Valkey) -> list[object]:
    return ["EVALSHA", server.call("SCRIPT", "LOAD", TOKEN_BUCKET), 1, "bench", AMPLE, AMPLE]


def gubernator(stack: ExitStack, directory: Path, shape: Shape) -> System:
    # Only a forwarded decision names the owner.
    members = start_members(stack, directory)
    owner = next(member for member in members if "owner" not in member.take(0, AMPLE)["metadata"])
    # Name, key, hits, limit, duration.
    request = field(1, field(1, KEY.encode()) + field(2, KEY.encode()) + field(3, 1) + field(4, AMPLE) + field(5, DAY_MS))

    def granted() -> float:
        return AMPLE - int(owner.take(0, AMPLE)["remaining"])

    method = Method(owner.grpc, "/pb.gubernator.V1/GetRateLimits", request, granted)
    return System("memory only, all calls to the key's owner", owner.process.pid, grpc_load(method, shape))


def etcd(stack: ExitStack, directory: Path, shape: Shape) -> System:
    program = find("etcd", from_conda_forge("etcd"))
    addresses = [free_address() for _ in range(6)]
    clients, peers = addresses[:3], addresses[3:]
    members = ",".join(f"etcd-{number}=http://{peer}" for number, peer in enumerate(peers))
    pids = {}
    for number, (client, peer) in enumerate(zip(clients, peers, strict=True)):
        name = f"etcd-{number}"
        options = [f"--name={name}", f"--data-dir={directory / name}", f"--initial-cluster={members}"]
        options += [f"--{flag}-client-urls=http://{client}" for flag in ("listen", "advertise")]
        options += [f"--{flag}-peer-urls=http://{peer}" for flag in ("listen", "initial-advertise")]
        pids[client] = start(stack, program, *options)

    def find_leader() -> str:
        for client in clients:
            if metric(client, "etcd_server_is_leader"):
                return client
        raise InvalidRun("etcd has no leader")

    leader = when_ready(find_leader)
    request = field(1, b"bench") + field(2, bytes(16))
    method = Method(leader, "/etcdserverpb.KV/Put", request, lambda: metric(leader, "etcd_mvcc_put_total"))
    return System("quorum and fsync, a plain `Put`", pids[leader], grpc_load(method, shape))


def grpc_load(method: Method, shape: Shape) -> Load:
    return Load(partial(method.send, shape), method.count)


def start(stack: ExitStack, program: Path, *arguments: object) -> int:
    """Starts a server that ends with the stack. Its log is in target/peers."""
    PEERS.mkdir(parents=True, exist_ok=True)
    return stack.enter_context(serving(PEERS / f"{program.name}.log", program, *arguments)).process.pid


def when_ready[T](ask: Callable[[], T]) -> T:
    """Asks a server that is starting until it answers, for up to 30 seconds."""
    deadline = time.monotonic() + 30
    while time.monotonic() < deadline:
        with suppress(InvalidRun, OSError):
            return ask()
        time.sleep(0.1)
    return ask()
