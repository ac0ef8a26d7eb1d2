"""The licences of what is linked into the binary. Most of them require that every copy includes their text."""

import json
import re
import subprocess
from collections import defaultdict
from pathlib import Path
from typing import Any

from release import ROOT

LICENSE_FILE = re.compile(r"licen[sc]e|copying|copyright|notice|unlicense", re.IGNORECASE)
INTRODUCTION = """\
Tollgate's binary contains the software below.

Rust's standard library: copyright The Rust Project Developers, under Apache-2.0 or MIT. See LICENSE.
LLVM's libunwind: under Apache-2.0 with the LLVM exception.
"""


def collect(target: str) -> tuple[str, str]:
    """Tollgate's version, and the text of the file THIRD-PARTY for a Rust target."""
    command = ["cargo", "metadata", "--locked", "--format-version=1", f"--filter-platform={target}"]
    metadata = json.loads(subprocess.check_output(command, cwd=ROOT))
    server = next(package for package in metadata["packages"] if package["name"] == "tollgate-server")

    crates_by_text = defaultdict(list)
    for crate in dependencies(metadata, server["id"]):
        for text in license_texts(crate):
            crates_by_text[text].append(f"{crate['name']} {crate['version']} ({crate['license']})")
    sections = [INTRODUCTION]
    if target.endswith("-musl"):
        sections.append((ROOT / "tools/dist/musl-license").read_text(encoding="utf-8"))
    sections += ["\n".join([*crates, "", text, ""]) for text, crates in crates_by_text.items()]
    return server["version"], f"\n{'=' * 80}\n\n".join(sections)


def dependencies(metadata: dict[str, Any], root: str) -> list[dict[str, Any]]:
    """The crates of others that `root` needs, apart from those for tests and build scripts."""
    edges = {node["id"]: node["deps"] for node in metadata["resolve"]["nodes"]}
    reached, pending = set(), [root]
    while pending:
        if (crate := pending.pop()) not in reached:
            reached.add(crate)
            pending += [edge["pkg"] for edge in edges[crate] if any(use["kind"] is None for use in edge["dep_kinds"])]
    return [package for package in metadata["packages"] if package["id"] in reached and package["source"]]


def license_texts(crate: dict[str, Any]) -> list[str]:
    """Also from subdirectories, where crates keep the C code that they bundle."""
    files = sorted(Path(crate["manifest_path"]).parent.rglob("[LlCcNnUu]*"))
    files = [file for file in files if LICENSE_FILE.match(file.name) and file.suffix != ".rs" and file.is_file()]
    texts = dict.fromkeys(file.read_text(encoding="utf-8", errors="replace").strip() for file in files)
    return list(texts) or [f"Authors: {', '.join(crate['authors']) or crate['repository']}. The crate has no licence file."]
