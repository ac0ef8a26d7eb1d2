"""Three fresh nodes of `tollgate dev`, and runs of `tollgate bench` against them."""

import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from figures import InvalidRun
from machine import run, stopping

TARGET = Path(__file__).resolve().parents[3] / "target"

# The server's default: it writes a snapshot after this much log.
SNAPSHOT_LOG = "64MiB"

# One element of `sides` in the JSON of `tollgate bench`.
Side = dict[str, Any]


@dataclass(frozen=True)
class Server:
    """A build of Tollgate, and the directory and ports for its nodes."""

    binary: Path
    data_dir: Path
    base_port: int

    def beside(self, binary: Path) -> "Server":
        """A server whose nodes can run at the same time as this one's."""
        return Server(binary, self.data_dir.with_suffix(".other"), self.base_port + 100)

    @contextmanager
    def start(self, snapshot_log: str = SNAPSHOT_LOG) -> Iterator["Cluster"]:
        command = [str(self.binary), "dev", "--fresh", f"--base-port={self.base_port}", f"--data-dir={self.data_dir}"]
        environment = {**os.environ, "TOLLGATE_SNAPSHOT_LOG": snapshot_log}
        with stopping(subprocess.Popen(command, stdout=subprocess.PIPE, env=environment)) as dev:
            assert dev.stdout
            pids = {}
            for line in dev.stdout:
                match line.split():
                    case [node, pid, *_] if node.isdigit() and pid.isdigit():
                        pids[int(node)] = int(pid)
                    case [b"Ctrl-C", *_]:
                        break
            else:
                raise InvalidRun("`tollgate dev` ended before its nodes were ready")
            yield Cluster(self, pids)


@dataclass(frozen=True)
class Cluster:
    server: Server
    pids: dict[int, int]
    """Process ids by node id."""

    def command(self, *arguments: object) -> Any:
        """Runs a `tollgate` command against these nodes and returns its JSON."""
        nodes = ",".join(f"127.0.0.1:{self.server.base_port + offset}" for offset in (0, 10, 20))
        return json.loads(run(self.server.binary, *arguments, "--output=json", f"--nodes={nodes}"))

    def leader(self) -> dict[str, Any]:
        members: list[dict[str, Any]] = self.command("cluster", "status")["members"]
        for member in members:
            if member["leader"]:
                return member
        raise InvalidRun("the cluster has no leader")

    def bench(self, load: str, seconds: int, warm_up: float | None = None) -> dict[str, Side]:
        """Runs `tollgate bench`. By default, it warms up for a quarter of the time."""
        warm_up_ms = round(1000 * (seconds / 4 if warm_up is None else warm_up))
        return valid_sides(self.command("bench", *load.split(), f"--duration={seconds}s", f"--warm-up={warm_up_ms}ms"))


def valid_sides(report: dict[str, Any]) -> dict[str, Side]:
    """The sides of a report by name. `tollgate bench` exits with 0 even if calls failed, so this checks them."""
    if report["leader_changed"]:
        raise InvalidRun("the leader changed")
    for side in report["sides"]:
        if side["errors"]:
            raise InvalidRun(f"{side['name']}: calls failed: {side['errors']}")
        if not side["operations_per_second"]:
            raise InvalidRun(f"{side['name']}: no call succeeded")
    return {side["name"]: side for side in report["sides"]}
