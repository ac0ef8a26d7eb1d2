"""Builds a static binary with musl, and packs it as an archive, a Debian package, a wheel and an OCI image.

The same binary, commit and version of certifi give the same bytes. SOURCE_DATE_EPOCH replaces the commit's time.
"""

import argparse
import hashlib
import os
import platform
import subprocess
import sys
from pathlib import Path

import binary
import debian_package
import image
import notices
import python_wheel
from release import ARCHITECTURES, EXAMPLES, ROOT, UNITS, File, Release


def main() -> None:
    parser = argparse.ArgumentParser(prog="just dist", description=__doc__)
    source = parser.add_mutually_exclusive_group()
    source.add_argument("--profile", default="production", help="Cargo's profile (default: production)")
    source.add_argument("--binary", type=Path, help="pack this static musl binary instead of building one")
    parser.add_argument("--machine", choices=ARCHITECTURES, default=platform.machine(), help="default: this machine's processor")
    parser.add_argument("--target-dir", type=Path, help="where Cargo builds")
    parser.add_argument("--out", type=Path, default=ROOT / "target/dist", help="where the packages go (default: target/dist)")
    parser.add_argument("--compression", type=int, choices=range(10), default=9, metavar="0-9", help="gzip's level (default: 9)")
    options = parser.parse_args()
    if sys.platform != "linux" or platform.machine() not in ARCHITECTURES:
        sys.exit(f"packages are built on Linux, for {' or '.join(ARCHITECTURES)}: elsewhere, use `cargo install`")

    try:
        program = (options.binary or binary.build(options.machine, options.profile, options.target_dir)).read_bytes()
        machine = binary.machine_of_static(program)
        version, third_parties = notices.collect(binary.target_of(machine))
        release = Release(version, machine, program, third_parties, timestamp(), options.compression)
        write(release, options.out)
    except (OSError, ValueError, subprocess.CalledProcessError) as error:
        sys.exit(f"error: {error}")


def timestamp() -> int:
    if given := os.environ.get("SOURCE_DATE_EPOCH"):
        if not given.isdecimal():
            raise ValueError(f"SOURCE_DATE_EPOCH must be a number of seconds, not {given!r}")
        return int(given)
    commit = subprocess.run(["git", "log", "-1", "--format=%ct"], cwd=ROOT, capture_output=True, text=True)
    return int(commit.stdout or (ROOT / "Cargo.toml").stat().st_mtime)


def write(release: Release, out: Path) -> None:
    out.mkdir(parents=True, exist_ok=True)
    checksums = []
    for pack in (archive, debian_package.pack, python_wheel.pack, image.pack):
        name, content = pack(release)
        (out / name).write_bytes(content)
        checksums.append(f"{hashlib.sha256(content).hexdigest()}  {name}\n")
        print(f"{len(content) / 1e6:6.1f} MB  {out / name}")
    (out / "SHA256SUMS").write_text("".join(checksums))


def archive(release: Release) -> tuple[str, bytes]:
    name = f"tollgate-{release.version}-linux-{release.machine}"
    files = {"tollgate": release.executable(), **release.licenses()}
    files |= {path: File.from_deploy(path) for path in (*UNITS, *EXAMPLES)}
    # The commands of docs/guides/proxy-quickstart.md work in the unpacked archive.
    files |= {path: File.read(path) for path in ("docs/examples/mock_vendor.py", "docs/examples/mock.toml")}
    files["single-node.toml"] = File.read("tools/dist/debian/tollgate.toml")
    return f"{name}.tar.gz", release.gzip(release.tar({f"{name}/{path}": file for path, file in files.items()}))


if __name__ == "__main__":
    main()
