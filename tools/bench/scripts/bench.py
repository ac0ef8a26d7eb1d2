"""Measures three fresh nodes on this machine and prints Markdown. TOLLGATE names the server [target/release/tollgate]."""

import argparse
import os
import signal
import sys
from pathlib import Path

import cores
import dashboards
import machine
import peers
import table
from cluster import TARGET, Server
from figures import InvalidRun
from rows import ROWS


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--against", metavar="BINARY", type=Path, help="compare with another build, row by row")
    mode.add_argument("--peers", action="store_true", help="compare with throttlecrab, Redis and etcd")
    mode.add_argument("--cores", action="store_true", help="measure processor time by thread, and project it to more cores")
    parser.add_argument("--dashboards", action="store_true", help="measure what open dashboards cost, also with --against")
    parser.add_argument("--only", metavar="TEXT", default="", help="only the rows of the table whose name contains this")
    parser.add_argument("--rounds", metavar="N", type=int, default=8, help="seconds of load for each side [8]; most rows need 6")
    parser.add_argument("--data-dir", metavar="DIR", type=Path, default=TARGET / "bench", help="on the disk to measure")
    parser.add_argument("--base-port", metavar="PORT", type=int, default=17_600, help="the first port of the nodes [17600]")
    args = parser.parse_args()

    rows = [row for row in ROWS if args.only in row.name]
    if not rows:
        parser.error(f"no row has {args.only!r} in its name; the rows are: {'; '.join(row.name for row in ROWS)}")
    if args.rounds < 1:
        parser.error("--rounds must be at least 1")
    binary = Path(os.environ.get("TOLLGATE") or TARGET / "release/tollgate").resolve()
    server = Server(binary, args.data_dir / "nodes", args.base_port)

    print(machine.describe(server.binary), end="\n\n")
    if args.dashboards:
        return dashboards.compare([server, *([server.beside(args.against.resolve())] if args.against else [])], args.rounds)
    if args.peers:
        return peers.compare(server, args.rounds)
    if args.cores:
        return cores.project(server, args.rounds)
    if args.against:
        return table.compare(rows, server, server.beside(args.against.resolve()), args.rounds)
    return table.measure(rows, server, args.rounds)


if __name__ == "__main__":
    # Exit by an exception, so that the servers are stopped.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        sys.exit(main())
    except (InvalidRun, OSError) as error:
        sys.exit(f"error: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
