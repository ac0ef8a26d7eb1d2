"""The static binary, with musl as its C library."""

import json
import os
import platform
import shutil
import struct
import subprocess
from pathlib import Path

from release import ROOT

STATIC = ["-Ctarget-feature=+crt-static", "-Cstrip=symbols"]
# For the C compiler, which links. Without -fno-builtin, it may turn the file's loop into a call of memcpy.
MEMCPY = ["-O2", "-fPIC", "-fno-builtin", "-Wl,--wrap=memcpy", str(ROOT / "tools/dist/memcpy.c")]
ELF_MACHINES = {62: "x86_64", 183: "aarch64"}
PT_INTERP = 3


def target_of(machine: str) -> str:
    return f"{machine}-unknown-linux-musl"


def build(machine: str, profile: str, target_dir: Path | None) -> Path:
    target = target_of(machine)
    env = os.environ | c_compiler(machine)
    libraries = subprocess.check_output(["rustc", "--print=target-libdir", f"--target={target}"], cwd=ROOT, text=True)
    if not Path(libraries.strip()).is_dir():
        raise ValueError(f"Rust's target for musl is missing: run `rustup target add {target}`")
    command = ["cargo", "rustc", "--locked", "--package=tollgate-server", "--bin=tollgate", "--no-default-features"]
    command += [f"--target={target}", f"--profile={profile}", "--message-format=json-render-diagnostics"]
    if target_dir:
        command.append(f"--target-dir={target_dir.resolve()}")
    command += ["--", *STATIC]
    if machine != platform.machine():
        command.append("-Clinker=rust-lld")  # The system's linker knows only its own processor.
    elif machine == "x86_64":
        command += [f"-Clink-arg={argument}" for argument in MEMCPY]
    messages = subprocess.check_output(command, cwd=ROOT, env=env, text=True).splitlines()
    return next(Path(path) for message in reversed(messages) if (path := json.loads(message).get("executable")))


def c_compiler(machine: str) -> dict[str, str]:
    """The variable that names the compiler for the C code of mimalloc and ring."""
    variable = f"CC_{target_of(machine).replace('-', '_')}"
    names = [f"{machine}-linux-musl-gcc", f"{machine}-alpine-linux-musl-gcc"]
    cure = f"a cross-compiler called {names[0]}"
    if machine == platform.machine():
        names.append("musl-gcc")
        cure = "the package musl-tools (Debian, Ubuntu) or musl-gcc (Fedora)"
    compiler = os.environ.get(variable) or next(filter(shutil.which, names), None)
    if not compiler:
        raise ValueError(f"musl's C compiler is missing: install {cure}, or name one in {variable}")
    return {variable: compiler}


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
