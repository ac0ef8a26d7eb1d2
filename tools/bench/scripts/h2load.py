"""Unary gRPC calls from h2load (nghttp2), a load generator that knows nothing about the server."""

import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from http.client import HTTPConnection

from cluster import Cluster
from harness import InvalidRun, run, stopping
from load import MULTIPLEXED, Shape

PROGRAM = shutil.which(os.environ.get("H2LOAD", "h2load"))
MISSING = "h2load is not installed (Debian: nghttp2-client)"

ACQUIRE = "/tollgate.v1.PermitService/AcquirePermit"
ACQUIRE_BATCH = "/tollgate.v1.PermitService/AcquirePermits"
RESOURCE = "bench-h2load"
DEFINITION = f"""
[[resource]]
name = "{RESOURCE}"

[[resource.limit]]
name = "rate"
kind = "token_bucket"
capacity = 1_000_000_000
refill_amount = 1_000_000_000
refill_period = "1s"
"""


@dataclass(frozen=True)
class Method:
    """A gRPC method of a running server, and the request to send to it."""

    address: str
    path: str
    request: bytes
    count: Callable[[], float] | None
    """The server's own count of grants or writes. h2load sees only HTTP 200, which gRPC also sends for denials and errors."""

    def load(self) -> float:
        """Calls the method for one second. Returns the number of calls."""
        before = self.count() if self.count else 0
        calls = succeeded(self._run(MULTIPLEXED, "-D", 1))
        if self.count and (counted := self.count() - before) < calls:
            raise InvalidRun(f"{self.path} answered {calls} calls, but granted or wrote only {counted:.0f}")
        return calls

    def send(self, shape: Shape, calls: int) -> float:
        """Sends this many calls, and returns the seconds that they took. The request must hold the calls of one message."""
        output = self._run(shape, "-n", calls // shape.calls_per_message, "--connection-inactivity-timeout=60")
        return elapsed_seconds(output)

    def _run(self, shape: Shape, *arguments: object) -> str:
        with tempfile.NamedTemporaryFile(buffering=0) as body:
            body.write(b"\0" + with_length(self.request))
            headers = ["-H", "content-type: application/grpc", "-H", "te: trailers"]
            concurrency = ["-c", shape.connections, "-m", shape.messages_per_connection]
            return run(PROGRAM, *concurrency, *arguments, "-d", body.name, *headers, f"http://{self.address}{self.path}")


def succeeded(output: str) -> int:
    """The number of calls in h2load's output. h2load exits with 0 even if all of them failed."""
    found = re.search(r" ([1-9]\d*) done, \1 succeeded, 0 failed, 0 errored, 0 timeout\n.* 2xx, 0 3xx, 0 4xx, 0 5xx", output)
    if not found:
        raise InvalidRun(f"h2load reports failures: {re.findall(r'(?m)^(?:requests|status codes): .*', output) or output}")
    return int(found[1])


def elapsed_seconds(output: str) -> float:
    """The length of a run. h2load prints its rate with more digits than its time."""
    requests = succeeded(output)
    found = re.search(r"finished in \S+, ([\d.]+) req/s", output)
    if not found:
        raise InvalidRun(f"h2load reports no rate: {output}")
    return requests / float(found[1])


def acquire_permit(cluster: Cluster) -> Method:
    """`AcquirePermit` on the leader, for a token bucket that never runs out."""
    cluster.apply(DEFINITION)
    leader = cluster.leader()
    grants = f'tollgate_grants_total{{resource="{RESOURCE}"}}'
    return Method(leader.client, ACQUIRE, field(1, RESOURCE.encode()), lambda: metric(leader.http, grants))


def in_batches(acquire: Method, calls: int) -> Method:
    """`AcquirePermits` with this many copies of an `AcquirePermit` request. The server decides each copy separately."""
    return replace(acquire, path=ACQUIRE_BATCH, request=field(1, acquire.request) * calls)


@contextmanager
def floor(cluster: Cluster, real: Method) -> Iterator[tuple[Method, int]]:
    """A bare tonic server that repeats the answer of the real method, and its process id.

    `floor.rs` defines what it reads from standard input.
    """
    answer = http(real.address, real.path, real.request)
    command = [str(cluster.program), "bench-floor"]
    with stopping(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)) as process:
        assert process.stdin
        assert process.stdout
        process.stdin.write(with_length(field(1, field(2, answer))))
        yield Method(process.stdout.readline().decode().strip(), real.path, real.request, count=None), process.pid


def metric(address: str, name: str) -> float:
    """The value of a Prometheus series, or 0 if it does not exist yet."""
    found = re.search(rf"(?m)^{re.escape(name)} (\S+)", http(address, "/metrics").decode())
    return float(found[1]) if found else 0


def http(address: str, path: str, message: bytes | None = None, content_type: str = "application/proto") -> bytes:
    """A GET, or a POST of the message."""
    with closing(HTTPConnection(address, timeout=10)) as connection:
        connection.request("POST" if message else "GET", path, message, {"content-type": content_type})
        response = connection.getresponse()
        if response.status != 200:
            raise InvalidRun(f"http://{address}{path} answered {response.status}")
        return response.read()


def field(number: int, value: int | bytes) -> bytes:
    """One field of a protobuf message."""
    if isinstance(value, int):
        return varint(number << 3) + varint(value)
    return varint(number << 3 | 2) + varint(len(value)) + value


def varint(value: int) -> bytes:
    return bytes([value]) if value < 0x80 else bytes([value & 0x7F | 0x80]) + varint(value >> 7)


def with_length(message: bytes) -> bytes:
    return len(message).to_bytes(4, "big") + message
