"""The generator of the reference refuses a source that has more than its pages can describe."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
STATUS = "server/cluster/node/src/status.rs"
METRICS = "server/cluster/node/src/metrics.rs"


@pytest.fixture(scope="module")
def copy(tmp_path_factory):
    """A copy of the source, whose pages are current."""
    root = tmp_path_factory.mktemp("source")
    for directory in "tools/reference", "server", "client/rust/src", "deploy":
        shutil.copytree(ROOT / directory, root / directory, ignore=shutil.ignore_patterns("tests", "target"))
    (root / "docs/reference").mkdir(parents=True)
    assert [problems(root, page, check_only=False) for page in ("metrics", "errors")] == ["", ""]
    return root


def problems(root, page, check_only=True):
    program = f"import reference; print(*reference.update({page!r}, {check_only}), end='')"
    command = [sys.executable, "-c", program]
    return subprocess.run(command, cwd=root / "tools/reference", stdout=subprocess.PIPE, text=True, check=True, timeout=120).stdout


@pytest.mark.parametrize(
    "page, file, line, expected",
    [
        ("metrics", METRICS, "", ""),
        ("metrics", METRICS, "declare_metrics! {\n    /// Help.\n    novel: Gauge,\n}", "+| `tollgate_novel` | gauge"),
        ("metrics", METRICS, 'registry.register("novel", "Help", novel);', "add tollgate_novel to [metrics]"),
        ("metrics", METRICS, 'registry.register(NOVEL, "Help", m.ready);', "cannot read the name"),
        ("errors", STATUS, 'failure(Code::Aborted, "NOVEL")', "add NOVEL to [api]"),
        ("errors", STATUS, 'failure(code, "NOVEL")', "cannot find the status of NOVEL"),
        ("errors", "server/proxy/core/src/driver/mod.rs", "ProxyError::unavailable(Reason::Novel, message)", "add NOVEL to [proxy]"),
        ("errors", "server/proxy/core/src/driver/mod.rs", "ProxyError::new(status, novel, message)", "cannot read the status"),
        ("settings", "server/cluster/node/src/lib.rs", 'env::var("TOLLGATE_NOVEL")', "add TOLLGATE_NOVEL to [variables]"),
    ],
)
def test_the_reference_check_notices_an_addition_to_the_source(copy, page, file, line, expected):
    original = (copy / file).read_text()
    (copy / file).write_text(f"{line}\n{original}")
    try:
        found = problems(copy, page)
    finally:
        (copy / file).write_text(original)
    assert expected in found if expected else not found, found
