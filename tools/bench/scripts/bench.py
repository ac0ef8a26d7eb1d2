"""Measures three fresh nodes on this machine and prints Markdown. TOLLGATE names the server [target/release/tollgate]."""

import argparse
from pathlib import Path

import cores
import peers
import table
from cluster import Build
from harness import binary
from harness.bench import machine
from harness.bench.command import TARGET, positive, run_benchmark
from rows import ROWS


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--against", metavar="BINARY", type=Path, help="compare with another build, row by row")
    mode.add_argument("--peers", action="store_true", help="compare with other systems, and with a bare gRPC server")
    mode.add_argument("--cores", action="store_true", help="measure processor time by thread, and project it to more cores")
    add = parser.add_argument
    add("--only", metavar="TEXT", default="", help="only the rows of the table whose name contains this")
    add("--rounds", metavar="N", type=positive, default=8, help="seconds of load for each side [8]; most rows need 6")
    add("--data-dir", metavar="DIR", type=Path, default=TARGET / "bench", help="on the disk to measure")
    add("--base-port", metavar="PORT", type=int, default=17_600, help="the first port of the nodes [17600]")
    args = parser.parse_args()

    rows = [row for row in ROWS if args.only in row.name]
    if not rows:
        parser.error(f"no row has {args.only!r} in its name; the rows are: {'; '.join(row.name for row in ROWS)}")
    build = Build(binary(), args.data_dir.resolve(), args.base_port)

    print(machine.describe(), end="\n\n")
    if args.peers:
        return peers.compare(build, args.rounds)
    if args.cores:
        return cores.project(build, args.rounds)
    if args.against:
        return table.compare(rows, build, build.beside(args.against.resolve()), args.rounds)
    return table.measure(rows, build, args.rounds)


if __name__ == "__main__":
    run_benchmark(main)
