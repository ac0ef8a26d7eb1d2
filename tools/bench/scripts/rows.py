"""The rows of the table: what each measures, and its target."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import dataclass
from math import inf
from pathlib import Path
from statistics import median
from typing import NamedTuple

import h2load
from cluster import SNAPSHOT_LOG, Cluster
from figures import Ratio, alternate
from harness import InvalidRun
from harness.bench.machine import fsync_seconds

# The smallest setting: the nodes write one snapshot after the other.
CONSTANT_SNAPSHOTS = "1MiB"


class Figure(NamedTuple):
    value: float
    """What the target applies to."""
    text: str


@dataclass(frozen=True)
class Row:
    name: str
    load: str
    """Arguments of `tollgate bench`. Empty if h2load generates the load."""
    measure: Callable[[Cluster, str, int], Figure]
    target: str
    least: float = -inf
    most: float = inf
    quantile: str | None = None
    """The latency that two builds are compared by, instead of their throughput."""
    open_loop: bool = False
    snapshot_log: str = SNAPSHOT_LOG


def throughput(cluster: Cluster, load: str, seconds: int) -> Figure:
    rate = cluster.bench(load, seconds)["leader"]["operations_per_second"]
    return Figure(rate, f"{rate:,.0f} a second")


def compared(cluster: Cluster, load: str, seconds: int, side: str, other: str) -> tuple[float, Ratio, str]:
    sides = cluster.bench(load, seconds)
    rate, ratio = sides[side]["operations_per_second"], Ratio.of(sides[side]["slices"], sides[other]["slices"])
    return rate, ratio, f"{rate:,.0f} a second: {ratio} of the {other}"


def share_of_floor(cluster: Cluster, load: str, seconds: int) -> Figure:
    _, ratio, text = compared(cluster, f"{load} --floor", seconds, "leader", "floor")
    return Figure(ratio.median, text)


def rate_beside_floor(cluster: Cluster, load: str, seconds: int) -> Figure:
    rate, _, text = compared(cluster, f"{load} --floor", seconds, "leader", "floor")
    return Figure(rate, text)


def share_of_leader(cluster: Cluster, load: str, seconds: int) -> Figure:
    """`load` ends with `--target SIDE`."""
    _, ratio, text = compared(cluster, f"{load},leader", seconds, load.split()[-1], "leader")
    return Figure(ratio.median, text)


def by_h2load(cluster: Cluster, _load: str, seconds: int) -> Figure:
    leader = h2load.acquire_permit(cluster)
    with h2load.floor(cluster, leader) as (floor, _):
        rates, floor_rates = alternate([leader.load, floor.load], seconds)
    ratio = Ratio.of(rates, floor_rates)
    return Figure(ratio.median, f"{median(rates):,.0f} a second: {ratio} of the floor")


def idle_latency(cluster: Cluster, load: str, seconds: int) -> Figure:
    fsync_before = fsync_seconds(cluster.directory)
    sides = cluster.bench(f"{load} --floor", seconds)
    fsync = (fsync_before + fsync_seconds(cluster.directory)) / 2
    p50, echo = (sides[side]["latency_seconds"]["p50"] for side in ("leader", "floor"))
    times = p50 / (echo + fsync)
    return Figure(times, f"{micros(p50)}: {times:.1f} × (echo {micros(echo)} + fsync {micros(fsync)})")


def many_resources(cluster: Cluster, load: str, seconds: int) -> Figure:
    # The two loads cannot take turns, so each takes turns with the floor.
    one, many = (share_of_floor(cluster, each, seconds).value for each in ("acquire", load))
    return Figure(many / one, f"{many:.2f} instead of {one:.2f} of the floor")


def tail_latency(cluster: Cluster, load: str, seconds: int) -> Figure:
    rate = half_of_peak(cluster, load, seconds)
    latency = cluster.bench(f"{load} --rate {rate}", seconds)["leader"]["latency_seconds"]
    times = latency["p99"] / latency["p50"]
    return Figure(times, f"{micros(latency['p99'])} at {rate:,} a second: {times:.1f} × p50 ({micros(latency['p50'])})")


def snapshot_stall(busy: Cluster, load: str, seconds: int) -> Figure:
    """Compares a cluster that writes snapshots all the time with one that has the default setting."""
    pairs = min(6, seconds)
    snapshots: set[Path] = set()
    with Cluster(busy.build.beside(busy.program)) as quiet, ThreadPoolExecutor() as pool:
        rate = half_of_peak(quiet, load, seconds)

        def p99(cluster: Cluster) -> float:
            sides = pool.submit(cluster.bench, f"{load} --rate {rate}", seconds)
            while wait([sides], timeout=0.2).not_done:
                snapshots.update((busy.nodes[0].data / "snapshots").iterdir())
            return float(sides.result()["leader"]["latency_seconds"]["p99"])

        quiet_p99, busy_p99 = alternate([lambda: p99(quiet), lambda: p99(busy)], pairs)
    if len(snapshots) <= pairs:
        raise InvalidRun(f"only {len(snapshots)} snapshots were written")
    ratio = Ratio.of(busy_p99, quiet_p99)
    latencies = f"{micros(median(busy_p99))} instead of {micros(median(quiet_p99))} at {rate:,} a second"
    return Figure(ratio.median, f"{latencies}: {ratio} × the quiet one; {len(snapshots)} snapshots on one node")


def half_of_peak(cluster: Cluster, load: str, seconds: int) -> int:
    return int(throughput(cluster, load, seconds).value / 2)


def micros(seconds: float) -> str:
    return f"{seconds * 1e6:,.0f} µs"


# fmt: off
ROWS = [
    Row("unary acquire, 256 in flight, to the leader", "acquire", share_of_floor, "≥ 0.65 of the floor", least=0.65),
    Row("the same through a follower", "acquire --target follower", share_of_leader, "≥ 0.80 of the leader", least=0.8),
    Row("the same over all three nodes", "acquire --target all", share_of_leader, "≥ 0.80 of the leader", least=0.8),
    Row("unary acquire, 256 in flight, to the leader, by h2load", "", by_h2load, "≥ 0.65 of the floor", least=0.65),
    Row("unary acquire, 1 in flight, p50", "acquire --connections 1 --in-flight 1", idle_latency,
        "≤ 3 × (echo + fsync)", most=3, quantile="p50"),
    Row("denial, exhausted limit", "deny", share_of_floor, "≥ 0.85 of the floor", least=0.85),
    Row("stream, 100 acquires a message, one limit", "stream", rate_beside_floor, "≥ 500,000", least=500_000),
    Row("stream, 100 acquires a message, four limits", "stream --limits 4", rate_beside_floor, "≥ 250,000", least=250_000),
    Row("acquire and release of a slot, stream", "lease --per-message 100 --renewals 0", rate_beside_floor,
        "≥ 200,000 pairs", least=200_000),
    # A cluster holds 100,000 resources at most.
    Row("unary acquire, 99,990 resources beside 1", "acquire --resources 99990", many_resources, "falls by ≤ 10 %", least=0.9),
    Row("unary acquire, open loop at half the peak, p99", "acquire", tail_latency,
        "≤ 5 × p50", most=5, quantile="p99", open_loop=True),
    Row("the same with 20,000 resources, while snapshots are written, p99", "acquire --resources 20000", snapshot_stall,
        "≤ 2 × the quiet one", most=2, quantile="p99", open_loop=True, snapshot_log=CONSTANT_SNAPSHOTS),
    Row("permits taken in advance, one worker", "prefetch", throughput, "≥ 5,000,000", least=5_000_000),
]
# fmt: on
