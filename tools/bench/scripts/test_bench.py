"""Tests that invalid runs do not count, and that the scripts still fit the server that TOLLGATE names."""

import os
import re
import shutil
import sys
from functools import partial
from pathlib import Path

import pytest

import crash
import h2load
import peers
import sizes
from cluster import Build, Cluster, valid_sides
from cores import Cost
from figures import Ratio
from h2load import elapsed_seconds, succeeded
from harness import InvalidRun, Server, binary, free_port, run
from load import BATCHED, IN_FLIGHT, SINGLE, Load
from meter import Cost as OperationCost
from populations import POPULATIONS

H2LOAD = """\
finished in 500.00ms, 2568.00 req/s, 1.10MB/s
requests: 1284 total, 1292 started, 1284 done, 1284 succeeded, 0 failed, 0 errored, 0 timeout
status codes: 1284 2xx, 0 3xx, 0 4xx, 0 5xx
"""


@pytest.mark.parametrize(
    ("good", "bad"),
    [("0 failed", "9 failed"), ("0 errored", "8 errored"), ("0 timeout", "1 timeout"), ("0 5xx", "7 5xx"), ("1284", "0")],
)
def test_an_h2load_run_with_failures_is_invalid(good: str, bad: str) -> None:
    assert succeeded(H2LOAD) == 1284
    with pytest.raises(InvalidRun):
        succeeded(H2LOAD.replace(good, bad))


def test_an_h2load_run_lasts_as_long_as_its_rate_says() -> None:
    assert elapsed_seconds(H2LOAD) == 0.5
    with pytest.raises(InvalidRun, match="no rate"):
        elapsed_seconds(H2LOAD.replace("req/s", ""))


def test_each_comparison_has_the_same_calls_in_flight() -> None:
    for _, shape, _ in peers.COMPARISONS:
        assert shape.connections * shape.messages_per_connection * shape.calls_per_message == IN_FLIGHT


def test_a_load_sends_as_many_calls_as_the_last_second_had() -> None:
    sent: list[int] = []

    def send(calls: int) -> float:
        sent.append(calls)
        return calls / 1000

    load = Load(send, lambda: sum(sent), rate=1)
    assert [load.run(), load.run()] == [(256, 0.256), (1024, 1.024)]


@pytest.mark.parametrize("granted", [0, IN_FLIGHT - 1, IN_FLIGHT + 1])
def test_a_load_is_invalid_unless_each_call_is_granted_once(granted: int) -> None:
    counts = iter([7, 7 + granted])
    with pytest.raises(InvalidRun, match=f"256 calls were sent, but {granted} were granted"):
        Load(lambda _: 1, lambda: next(counts), rate=IN_FLIGHT).run()


def test_a_saturated_load_generator_is_marked() -> None:
    assert peers.describe_generator(0.3) == "30 %"
    assert "bottleneck" in peers.describe_generator(0.95)


def test_a_report_with_errors_or_a_leader_change_is_invalid() -> None:
    side = {"name": "leader", "errors": {}, "operations_per_second": 100}
    assert valid_sides({"leader_changed": False, "sides": [side]}) == {"leader": side}
    with pytest.raises(InvalidRun, match="leader changed"):
        valid_sides({"leader_changed": True, "sides": [side]})
    with pytest.raises(InvalidRun, match="NO_LEADER"):
        valid_sides({"leader_changed": False, "sides": [{**side, "errors": {"NO_LEADER": 7}}]})
    with pytest.raises(InvalidRun, match="no call succeeded"):
        valid_sides({"leader_changed": False, "sides": [{**side, "operations_per_second": 0}]})


def test_a_ratio_is_the_median_of_the_pairs() -> None:
    assert Ratio.of([50, 45, 15, 20], [100, 90, 30, 25]) == (0.5, 0.5, 0.8)


def test_more_cores_help_until_a_serial_thread_is_saturated() -> None:
    cost = Cost(ordered=4, log_writer=1, others=15)
    assert [cost.bound(cores) for cores in (2, 4, 8)] == [
        (100_000, "all cores"),
        (200_000, "all cores"),
        (250_000, "ordered thread"),
    ]


@pytest.mark.parametrize(
    ("arguments", "row"),
    [
        (["--only", "in advance"], r"\| permits taken in advance, one worker \| [\d,]+ a second \|"),
        (["--cores"], r"\| unary through a follower \| [\d,]+ \("),
    ],
)
def test_the_benchmark_runs_against_real_nodes(arguments: list[str], row: str, tmp_path: Path) -> None:
    output = run(sys.executable, Path(__file__).with_name("bench.py"), "--rounds=1", f"--data-dir={tmp_path}", *arguments)
    assert re.search(row, output), output


def test_each_call_of_a_batch_counts_as_a_grant(tmp_path: Path) -> None:
    with Cluster(Build(binary(), tmp_path, free_port(count=3)), nodes=1) as cluster:
        batch = h2load.in_batches(h2load.acquire_permit(cluster), BATCHED.calls_per_message)
        h2load.http(batch.address, batch.path, batch.request)
        assert batch.count
        assert batch.count() == 64


@pytest.mark.skipif(not h2load.PROGRAM, reason=h2load.MISSING)
@pytest.mark.skipif(not shutil.which(os.environ.get("VALKEY_SERVER", "valkey-server")), reason="Valkey is not installed")
def test_valkey_is_compared_both_ways(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    build = Build(binary(), tmp_path, free_port(count=30))
    for comparison in peers.COMPARISONS:
        if "Valkey" in comparison.peers:
            peers.compare_throughput(build, comparison, rounds=1)
    output = capsys.readouterr().out
    assert re.findall(r"\| 3 \| (\d+) a message.*\| Valkey \|.*\| [\d,]+ \| \*\*\d", output) == ["1", "64"], output


@pytest.mark.skipif(not h2load.PROGRAM, reason=h2load.MISSING)
def test_the_floor_gets_the_load_of_the_nodes(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    peers.compare_with_floor(Build(binary(), tmp_path, free_port(count=30)), SINGLE, rounds=1)
    output = capsys.readouterr().out
    assert re.search(r"256 connections \| the floor \|.*\| [\d,]+ \| \*\*\d", output), output


def test_killed_nodes_grant_the_quota_once(tmp_path: Path) -> None:
    start = partial(crash.tollgate, Build(binary(), tmp_path, free_port(count=30)))
    assert crash.count_grants(start, Server.kill, tmp_path) == crash.QUOTA


def test_quadratic_growth_and_long_stalls_are_misses_and_noise_is_not() -> None:
    usual = OperationCost(seconds=1, processor_seconds=0.1, memory_mib=20, stall_seconds=0.01)
    assert sizes.misses(usual, OperationCost(99, 1.2, 200, 0.2)) == []
    assert sizes.misses(OperationCost(0, 0.001, 0, 0), OperationCost(0, 0.1, 50, 0)) == []
    expected = ["processor time grew 100 times", "memory grew 50 times", "a permit took 0.30 s"]
    assert sizes.misses(usual, OperationCost(10, 10, 1000, 0.3)) == expected


@pytest.mark.parametrize("row", [population.name for population in POPULATIONS])
def test_the_operations_of_each_row_of_sizes_succeed(row: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TOLLGATE_ELECTION_TIMEOUT", "2s")  # A busy machine must not cause an election.
    (population,) = (population for population in POPULATIONS if population.name == row)
    # The rows share their operations, so only the row that has them all runs more than its set-up and its edits.
    results = sizes.measure(population, size=3, only="" if row == "waiters" else "another", data_dir=tmp_path)
    assert {name: result for name, result in results.items() if isinstance(result, str)} == {}
    assert "resource apply: another period" in results
