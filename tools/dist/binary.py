"""The static binary. Only the last link differs from an ordinary build, so it needs no other target than the machine's own."""

import json
import struct
import subprocess
from pathlib import Path

from release import ROOT

STATIC = [
    "-Ctarget-feature=+crt-static",
    "-Cstrip=symbols",
    # The C compiler links, and compiles this file on the way. It comes after the C library, which GNU ld reads only once.
    "-Clink-args=-fPIE -Wl,--undefined=__nss_configure_lookup",
    f"-Clink-arg={ROOT / 'tools/dist/resolver.c'}",
]
ELF_MACHINES = {62: "x86_64", 183: "aarch64"}
PT_INTERP = 3


def build(profile: str, target_dir: Path | None) -> Path:
    command = ["cargo", "rustc", "--locked", "--package=tollgate-server", "--bin=tollgate", "--no-default-features"]
    command += [f"--profile={profile}", "--message-format=json-render-diagnostics"]
    if target_dir:
        command.append(f"--target-dir={target_dir.resolve()}")
    messages = subprocess.check_output([*command, "--", *STATIC], cwd=ROOT, text=True).splitlines()
    return next(Path(path) for message in reversed(messages) if (path := json.loads(message).get("executable")))


def machine_of_static(program: bytes) -> str:
    """The processor that the program is for. Refuses a program that needs shared libraries."""
    try:
        magic, machine, table, entry_size, entries = struct.unpack_from("<6s12xH12xQ14xHH", program)
        if magic != b"\x7fELF\x02\x01" or machine not in ELF_MACHINES:
            raise struct.error
        segments = [struct.unpack_from("<I", program, table + index * entry_size)[0] for index in range(entries)]
    except struct.error:
        raise ValueError("the binary is not a Linux program for x86-64 or 64-bit Arm") from None
    if PT_INTERP in segments:
        raise ValueError("the binary needs shared libraries: omit --binary to build a static one")
    return ELF_MACHINES[machine]
