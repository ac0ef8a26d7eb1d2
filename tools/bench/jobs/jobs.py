"""Runs a backlog of jobs at a strict vendor in Celery and BullMQ, with and without `job_id`, and with BullMQ's own limiter.

Two more variants meet a limit per second, with and without a wait at a job's first start.

While the backlog lasts, urgent jobs and jobs that need no permit arrive. The variants run side by side, each with its own vendor,
resource and queue. The exit status is 1 if a variant misses one of its bounds.
"""

import argparse
import asyncio
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from celery import Celery

from harness import PATIENCE_S, Cluster, InvalidRun, accepts, free_port, serving, stopping
from harness.bench.command import positive, run_benchmark
from harness.bench.report import Report, missed_bounds, percent
from vendor import Vendor

LIMIT, LIMIT_PER_SECOND = 100, 5
# The numbers of extra jobs in each `--period`.
FREE_JOBS, URGENT_JOBS = 20, 4
# The variants begin this far apart, so that their bursts do not compete for the processor.
STAGGER_S = 14

HEADINGS = ("starts per job", "other job's wait", "after the first period", "urgent job's wait", "share of the limit", "429s")

Enqueue = Callable[[str], object]


@dataclass(frozen=True)
class Variant:
    title: str
    framework: str
    mode: str
    is_per_second: bool = False

    @property
    def name(self) -> str:
        return f"{self.framework}-{self.mode}{'-per-second' if self.is_per_second else ''}"

    def bounds(self, period_s: int) -> dict[str, float]:
        if self.mode == "no-first-wait":
            # A call counts until its response, so a short window loses more of its rate.
            return {"starts": 3, "free_s": 20, "urgent_s": 20, "share": 0.85, "429s": 0}
        if self.mode == "job-id" and not self.is_per_second:
            return {"starts": 3, "free_s": 5, "urgent_s": period_s, "share": 0.95, "429s": 0}
        return {}


VARIANTS = (
    Variant("Celery with `job_id`", "celery", "job-id"),
    Variant("Celery without", "celery", "plain"),
    Variant("BullMQ with `jobId`", "bullmq", "job-id"),
    Variant("BullMQ without", "bullmq", "plain"),
    Variant("BullMQ's own limiter", "bullmq", "own-limiter"),
    Variant(f"Celery at `{LIMIT_PER_SECOND}/s`, no wait at the first start", "celery", "no-first-wait", is_per_second=True),
    Variant(f"Celery at `{LIMIT_PER_SECOND}/s`, a wait at each start", "celery", "job-id", is_per_second=True),
)


class Trial:
    """One variant's vendor, worker and jobs."""

    def __init__(self, variant: Variant, options: argparse.Namespace, cluster: Cluster, redis_url: str, stack: ExitStack) -> None:
        self._variant, self._options = variant, options
        self._limit = LIMIT_PER_SECOND if variant.is_per_second else LIMIT
        self._window_s: int = 1 if variant.is_per_second else options.period
        self._vendor = Vendor(self._limit, self._window_s)
        self._enqueued_at: dict[str, float] = {}
        cluster.apply(f'[[resource]]\nname = "{variant.name}"\nlimits = ["{self._limit}/{self._window_s}s"]')
        environment = os.environ | {
            "TOLLGATE_NODES": cluster.addresses,
            "REDIS_URL": redis_url,
            "VENDOR": self._vendor.url,
            "NAME": variant.name,
            "MODE": variant.mode,
            "CONCURRENCY": str(options.concurrency),
            "LIMIT": str(self._limit),
            "PERIOD_S": str(self._window_s),
        }
        start = start_celery if variant.framework == "celery" else start_bullmq
        self._enqueue = start(environment, stack)

    async def warm_up(self) -> None:
        await self._add("free-first")
        await self._until_done(PATIENCE_S)
        self._enqueued_at.clear()

    async def run(self, delay_s: float) -> None:
        await asyncio.sleep(delay_s)
        for number in range(self._options.jobs):
            await self._add(f"bulk-{number}")
        await asyncio.gather(self._trickle("free", FREE_JOBS), self._trickle("urgent", URGENT_JOBS))
        await self._until_done(PATIENCE_S + self._window_s * self._options.jobs / self._limit)

    def add_to(self, report: Report) -> None:
        vendor, title = self._vendor, self._variant.title
        starts = vendor.starts.total() / len(vendor.starts)
        free_s, urgent_s = self._longest_wait_s("free"), self._longest_wait_s("urgent")
        later_s = self._longest_wait_s("free", after_s=self._window_s)
        cells = (
            f"{starts:.1f}",
            f"{free_s:.1f} s",
            f"{later_s:.1f} s",
            f"{urgent_s:.0f} s",
            percent(vendor.share()),
            vendor.refused,
        )
        report.add(title, dict(zip(HEADINGS, cells, strict=True)))
        if vendor.repeated:
            report.add_misses(title, [f"{vendor.repeated} jobs ran twice"])
        values = {"starts": starts, "free_s": free_s, "urgent_s": urgent_s, "share": vendor.share(), "429s": vendor.refused}
        report.add_misses(title, missed_bounds(values, self._variant.bounds(self._options.period)))

    async def _add(self, job: str) -> None:
        self._enqueued_at[job] = time.monotonic()
        await asyncio.to_thread(self._enqueue, job)

    async def _trickle(self, kind: str, per_period: int) -> None:
        """Adds jobs evenly, until the backlog's last window can begin."""
        last_window_in_s = self._window_s * (self._options.jobs - self._limit) // self._limit
        for number in range(max(1, per_period * last_window_in_s // self._options.period)):
            await asyncio.sleep(self._options.period / per_period)
            await self._add(f"{kind}-{number}")

    async def _until_done(self, timeout_s: float) -> None:
        ends_at = time.monotonic() + timeout_s
        while left := [job for job in self._enqueued_at if job not in self._vendor.done_at]:
            if time.monotonic() > ends_at:
                raise InvalidRun(f"{self._variant.title}: {len(left)} jobs did not end, such as {left[0]}")
            await asyncio.sleep(0.5)

    def _longest_wait_s(self, kind: str, after_s: float = 0) -> float:
        since = self._enqueued_at["bulk-0"] + after_s
        jobs = [job for job, at in self._enqueued_at.items() if job.startswith(kind) and at >= since]
        return max(self._vendor.done_at[job] - self._enqueued_at[job] for job in jobs)


def start_celery(environment: dict[str, str], stack: ExitStack) -> Enqueue:
    command = [sys.executable, "-m", "celery", "--quiet", "-A", "celery_worker", "worker", "-c", environment["CONCURRENCY"]]
    stack.enter_context(stopping(subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL)))
    app = stack.enter_context(Celery(broker=environment["REDIS_URL"]))
    return lambda job: app.send_task("work", [job])


def start_bullmq(environment: dict[str, str], stack: ExitStack) -> Enqueue:
    command = ["node", str(Path(__file__).with_name("bullmq-worker.mjs"))]
    pipe = stack.enter_context(stopping(subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, bufsize=0))).stdin
    assert pipe
    return lambda job: pipe.write(f"{job}\n".encode())


def start_valkey(directory: Path, stack: ExitStack) -> str:
    program = shutil.which("valkey-server") or shutil.which("redis-server")
    if not program:
        raise InvalidRun("install valkey-server or redis-server")
    port = free_port()
    server = stack.enter_context(serving(directory / "valkey.log", program, "--port", port, "--bind", "127.0.0.1", "--save", ""))
    server.wait_until(lambda: accepts(f"127.0.0.1:{port}"))
    return f"redis://127.0.0.1:{port}"


async def run_all(trials: list[Trial]) -> None:
    await asyncio.gather(*(trial.warm_up() for trial in trials))
    await asyncio.gather(*(trial.run(number * STAGGER_S) for number, trial in enumerate(trials)))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", type=positive, default=500, help="the size of the backlog (default: 500)")
    parser.add_argument("--period", type=positive, default=60, help=f"seconds for {LIMIT} calls (default: 60)")
    parser.add_argument("--concurrency", type=positive, default=8, help="jobs that a worker runs at once (default: 8)")
    parser.add_argument("--per-second", action="store_true", help="run only the variants with a limit per second")
    options = parser.parse_args()
    if options.jobs < 2 * LIMIT:
        parser.error(f"--jobs must be at least {2 * LIMIT}")
    variants = [variant for variant in VARIANTS if variant.is_per_second or not options.per_second]

    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        cluster = stack.enter_context(Cluster(directory).with_slow_heartbeats())
        url = start_valkey(directory, stack)
        trials = [Trial(variant, options, cluster, f"{url}/{database}", stack) for database, variant in enumerate(variants)]
        asyncio.run(run_all(trials))

    report = Report("worker", *HEADINGS)
    for trial in trials:
        trial.add_to(report)
    report.print_table()
    return report.exit_status()


if __name__ == "__main__":
    run_benchmark(main)
