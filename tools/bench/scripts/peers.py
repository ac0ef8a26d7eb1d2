"""Compares Tollgate with other systems of as many nodes, and with a bare gRPC server. They take turns under the same load."""

import resource
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import NamedTuple

import crash
import h2load
import systems
from cluster import Build
from figures import Ratio, alternate, with_retries
from harness import InvalidRun
from harness.bench.machine import process_seconds, processor_ticks, stolen_and_idle
from harness.bench.report import percent, print_head, print_row, verdict
from install import Unavailable
from load import BATCHED, IN_FLIGHT, MULTIPLEXED, SINGLE, Shape


class Comparison(NamedTuple):
    nodes: int
    shape: Shape
    peers: dict[str, Callable[[ExitStack, Path, Shape], systems.System]]


class Sample(NamedTuple):
    rate: float
    """Calls a second."""
    cost: float
    """Seconds of processor time for a call, on the node that receives it."""
    generator_share: float
    """The share of one core that the load generator used."""


COMPARISONS = [
    Comparison(3, SINGLE, {"Valkey": systems.valkey}),
    Comparison(3, BATCHED, {"Valkey": systems.valkey}),
    Comparison(3, MULTIPLEXED, {"Gubernator": systems.gubernator, "etcd": systems.etcd}),
    Comparison(1, SINGLE, {"Redis": systems.redis}),
    Comparison(1, BATCHED, {"Redis": systems.redis}),
    Comparison(1, MULTIPLEXED, {"throttlecrab": systems.throttlecrab}),
]

# Each load generator has one thread. Above this share of a core, a row measures the generator and not the system.
GENERATOR_SHARE_MAX = 0.8

# The least ratio of Tollgate's throughput to a peer's, on two cores.
TARGETS = {"Valkey": 1.2, "throttlecrab": 0.8}
FLOOR_TARGETS = {SINGLE: 0.8, MULTIPLEXED: 0.6}


def compare(build: Build, rounds: int) -> int:
    if not h2load.PROGRAM:
        raise InvalidRun(h2load.MISSING)
    build.data_dir.mkdir(parents=True, exist_ok=True)
    print(f"{IN_FLIGHT} calls in flight for one counter, medians of {rounds} rounds.\n")
    figures = ["calls a second", "Tollgate / system", "target"]
    processors = ["processor time a call, receiving node", "load generator, of a core", "stolen, idle"]
    head = ["nodes", "calls", "system", "", *figures, *processors]
    print_head(*head)
    for comparison in COMPARISONS:
        compare_throughput(build, comparison, rounds)
    print()
    print_head(*head)
    for shape in FLOOR_TARGETS:
        compare_with_floor(build, shape, rounds)
    print()
    crash.compare(build)
    return 0


def compare_throughput(build: Build, comparison: Comparison, rounds: int) -> None:
    """Prints a row for Tollgate and for each peer, all on fresh nodes."""
    nodes, shape, peers = comparison
    with TemporaryDirectory(dir=build.data_dir) as directory, ExitStack() as stack:
        running = {"Tollgate": systems.tollgate(stack, build, nodes, shape)}
        with_retries("Tollgate", running["Tollgate"].load.run)  # Each system gets the same warm-up.
        for name, start in peers.items():
            try:
                system = start(stack, Path(directory).resolve(), shape)
                system.load.run()  # An older version may not understand the load.
                running[name] = system
            except (Unavailable, InvalidRun, OSError) as error:
                print_row(nodes, shape, name, f"left out: {error}")
        print_rows(nodes, shape, running, TARGETS, rounds)


def compare_with_floor(build: Build, shape: Shape, rounds: int) -> None:
    """Prints a row for three fresh nodes, and one for the floor."""
    with ExitStack() as stack:
        running = systems.tollgate_and_floor(stack, build, shape)
        for name, system in running.items():
            with_retries(name, system.load.run)
        print_rows(3, shape, running, {"the floor": FLOOR_TARGETS[shape]}, rounds)


def print_rows(nodes: int, shape: Shape, running: dict[str, systems.System], targets: dict[str, float], rounds: int) -> None:
    """Loads the systems in turn, a second each, and compares each with the first."""
    sides = [partial(with_retries, name, partial(sample, system)) for name, system in running.items()]
    alternate(sides, 1)  # Warms up.
    before = processor_ticks()
    results = alternate(sides, rounds)
    shares = stolen_and_idle(before)

    ours = [each.rate for each in results[0]]
    for (name, system), samples in zip(running.items(), results, strict=True):
        rates, costs, generator_shares = zip(*samples, strict=True)
        ratio = Ratio.of(ours, rates)
        target = f"≥ {targets[name]}: {verdict(ratio.median >= targets[name])}" if name in targets else ""
        figures = [f"{median(rates):,.0f}", "" if name == "Tollgate" else ratio, target]
        processors = [f"{median(costs) * 1e6:.1f} µs", describe_generator(median(generator_shares)), shares]
        print_row(nodes, shape, name, system.description, *figures, *processors)


def sample(system: systems.System) -> Sample:
    node_before, generator_before = process_seconds(system.pid), children_seconds()
    calls, seconds = system.load.run()
    node, generator = process_seconds(system.pid) - node_before, children_seconds() - generator_before
    return Sample(calls / seconds, node / calls, generator / seconds)


def children_seconds() -> float:
    """The processor time of child processes that have ended. That includes the load generators, but no running server."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def describe_generator(share: float) -> str:
    return f"{percent(share)}: **the bottleneck**" if share > GENERATOR_SHARE_MAX else percent(share)
