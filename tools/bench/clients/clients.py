"""Measures what a permit with its release costs a program in each installed language, beside a plain GET with its usual client.

TOLLGATE names the server, and RUST_PROGRAM the compiled rust.rs. By default, `just bench-clients` has built both.
"""

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

from harness import run
from harness.bench.command import ROOT, TARGET, run_benchmark
from harness.bench.deployment import Deployment
from harness.bench.report import print_head, print_row

HERE = Path(__file__).resolve().parent
RESOURCE = '[[resource]]\nname = "bench/clients"\nlimit = [{ name = "at-once", kind = "concurrency", slots = 1000 }]\n'


def main() -> int:
    with Deployment() as deployment:
        deployment.apply(RESOURCE)
        os.environ["TOLLGATE_NODES"] = deployment.addresses
        print_head("client", "permits a second", "processor time of each", "of a plain GET", "ratio")
        for client, http_client, command in programs(deployment.directory):
            # For permits and then for GETs, a program prints how many it got a second, and the processor milliseconds of each.
            rate, permit_ms, _, get_ms = map(float, run(*command, f"http://{deployment.nodes[0].http}/livez").split())
            print_row(client, int(rate), f"{permit_ms:.3f} ms", f"{get_ms:.3f} ms ({http_client})", f"{permit_ms / get_ms:.2f}")
    return 0


def programs(directory: Path) -> Iterator[tuple[str, str, list[object]]]:
    """Builds each program. Yields its language, its HTTP client and its command."""
    run(ROOT / ".ci/python-environment", TARGET / "bench-python", ROOT / "client/python")
    yield "Python", "httpx", [TARGET / "bench-python/bin/python", HERE / "python.py"]
    if shutil.which("node"):
        run("npm", "--prefix", ROOT / "client/typescript", "install", "--no-audit", "--no-fund")
        yield "TypeScript", "fetch", ["node", HERE / "typescript.mjs"]
    if shutil.which("go"):
        run("go", "build", "-C", HERE / "go", "-buildvcs=false", "-o", directory / "go-program")
        yield "Go", "net/http", [directory / "go-program"]
    rust = Path(os.environ.get("RUST_PROGRAM") or TARGET / "release/client-cost").resolve()
    if os.access(rust, os.X_OK):
        yield "Rust", "reqwest", [rust]


if __name__ == "__main__":
    run_benchmark(main)
