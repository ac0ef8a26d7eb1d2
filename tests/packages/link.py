"""Links a stand-in for the binary of `just dist` from what `cargo test --workspace` has compiled: link.py OUTPUT.

It has this machine's C library instead of musl, which would need a second build. A static glibc resolves names from 2.34 on.
`cargo rustc` cannot do this: it builds one package, so its features differ, and it would compile all dependencies again.
"""

import json
import subprocess
import sys
from pathlib import Path

from binary import STATIC
from release import ROOT

command = ["cargo", "test", "-q", "--workspace", "--test=commands", "--no-run", "--message-format=json-render-diagnostics"]
messages = [json.loads(line) for line in subprocess.check_output(command, cwd=ROOT, text=True).splitlines()]
libraries = {
    message["target"]["name"]: file for message in messages for file in message.get("filenames", []) if file.endswith(".rlib")
}
externs = [f"--extern={name}={libraries[name]}" for name in ("tollgate_cli", "mimalloc")]
# Cargo builds each crate in a directory of its own.
directories = {Path(file).parent for message in messages for file in message.get("filenames", [])}
search = [f"-Ldependency={directory}" for directory in sorted(directories)]
subprocess.check_call(["rustc", "--edition=2024", ROOT / "server/src/main.rs", "-o", sys.argv[1], *search, *externs, *STATIC])
