"""Measures how the proxy's share of a limit falls as permits take longer. Each row has its own node, proxy and vendor."""

import asyncio
import json
import random
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import mean
from tempfile import TemporaryDirectory
from urllib.request import Request, urlopen
from uuid import uuid4

import servers
from bounds import misses
from harness import PATIENCE_S, Node, free_port, free_ports, issue_certificate, run
from harness.bench.command import ROOT
from harness.bench.deployment import Deployment
from harness.bench.relay import relay
from harness.bench.report import Report, percent, verdict
from scenario import Scenario
from trial import Contender, Counts, Trial, build_program, run_at_once

SCENARIO = Scenario(name="delays", kind="sliding", documented=10, period=1, flags="-workers=60 -round-trip=80ms -works=60ms")
RESPONSE_S = 0.08 + 0.06

# The delay is measured at a resource of its own, where no request waits for the limit.
PROBE = replace(SCENARIO, name="probe")

# The proxy must get this part of `period / (period + delay + response time)`.
PART_OF_FORMULA_MIN = 0.8

# A throttled node runs for this long between two stops.
RUNS_FOR_S = 0.05


@dataclass(frozen=True)
class Cause:
    title: str
    round_trip_s: float = 0
    sync_ms: int = 0
    stopped_for_s: float = 0


CAUSES = (
    Cause("none"),
    Cause("the node is 300 ms away", round_trip_s=0.3),
    Cause("the node is 1 s away", round_trip_s=1),
    Cause("a sync takes 100 ms", sync_ms=100),
    Cause("a sync takes 300 ms", sync_ms=300),
    Cause("the node runs for 50 ms in 250", stopped_for_s=0.2),
    Cause("the node runs for 50 ms in 500", stopped_for_s=0.45),
)


def print_delays(seconds: int) -> int:
    """Measures all rows at once. Returns the exit status."""
    headings = ("delay", "share of the limit", "the formula allows", "429s from the vendor", "target")
    report = Report("cause", *headings)
    for cause, (delay_s, counts) in zip(CAUSES, asyncio.run(measure_all(seconds)), strict=True):
        allowed = SCENARIO.period / (SCENARIO.period + delay_s + RESPONSE_S)
        missed = misses(replace(SCENARIO, wants={"share": PART_OF_FORMULA_MIN * allowed, "failed": 0, "refused": 0}), counts)
        cells = (f"{1000 * delay_s:,.0f} ms", percent(counts.share), percent(allowed), counts.refused, verdict(not missed))
        report.add(cause.title, dict(zip(headings, cells, strict=True)))
        report.add_misses(cause.title, missed)
    report.print_table()
    print(
        "\nThe delay is the mean time of a permit request that waits for no limit. The formula is"
        f" `period / (period + delay + response time)`, and the target is {percent(PART_OF_FORMULA_MIN)} of it."
    )
    return report.exit_status()


async def measure_all(seconds: int) -> list[tuple[float, Counts]]:
    # Each row blocks one thread with its trial, and one with its probe.
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(2 * len(CAUSES)))
    with TemporaryDirectory(prefix="tollgate-bench-") as name:
        shared = Path(name)
        program = build_program(shared)
        issue_certificate(shared)
        run("cc", "-shared", "-fPIC", "-o", shared / "slow_sync.so", ROOT / "tests/harness/slow_sync.c", "-ldl")
        return await asyncio.gather(*(measure(cause, program, shared, seconds) for cause in CAUSES))


async def measure(cause: Cause, program: Path, shared: Path, seconds: int) -> tuple[float, Counts]:
    """Returns the mean delay in seconds, and the counts. Blocking steps run in threads, so that the relays keep time."""
    with closing(Deployment(free_ports(nodes=1))) as deployment:
        node, port, sync_file = deployment.nodes[0], free_port(), deployment.directory / "sync-ms"
        node.environment = {
            "TOLLGATE_LISTEN_CLIENT": f"127.0.0.1:{port}",
            "LD_PRELOAD": str(shared / "slow_sync.so"),
            "SLOW_SYNC_FILE": str(sync_file),
        }
        # The relay takes the address that the node advertises.
        deployment.callback((await relay(node.client, port, cause.round_trip_s)).close)
        trial = Trial(SCENARIO, Contender.TOLLGATE)
        deployment.start()
        await asyncio.to_thread(deployment.wait_until_ready)
        await asyncio.to_thread(deployment.apply, servers.resource(SCENARIO) + servers.resource(PROBE))
        proxy = await asyncio.to_thread(deployment.add_proxy, config=servers.upstreams([trial], shared))

        sync_file.write_text(str(cause.sync_ms))
        if cause.stopped_for_s:
            deployment.callback(asyncio.create_task(throttle(node, cause.stopped_for_s)).cancel)
        delay_s, [counts] = await asyncio.gather(
            mean_delay(node, seconds),
            asyncio.to_thread(run_at_once, program, [trial], [f"{proxy.url}/field/{SCENARIO.name}"], shared, seconds),
        )
        deployment.check_alive()
        return delay_s, counts


async def throttle(node: Node, stopped_for_s: float) -> None:
    """Stops the node again and again, as a container's processor quota does."""
    while True:
        node.process.send_signal(signal.SIGSTOP)
        await asyncio.sleep(stopped_for_s)
        node.process.send_signal(signal.SIGCONT)
        await asyncio.sleep(RUNS_FOR_S)


async def mean_delay(node: Node, seconds: int) -> float:
    ends_at, delays = time.monotonic() + seconds, []
    while time.monotonic() < ends_at:
        delays.append(await asyncio.to_thread(time_permit, node))
        # A fixed pause would meet a throttled node in the same phase each time.
        await asyncio.sleep(random.uniform(1, 2))
    return mean(delays)


def time_permit(node: Node) -> float:
    url = f"http://{node.client}/tollgate.v1.PermitService/AcquirePermit"
    body = json.dumps({"resource": f"field/{PROBE.name}", "requestId": uuid4().hex}).encode()
    began = time.monotonic()
    with urlopen(Request(url, body, {"content-type": "application/json"}), timeout=PATIENCE_S):
        return time.monotonic() - began
