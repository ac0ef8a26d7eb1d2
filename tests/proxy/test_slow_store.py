"""A store on a slow disk delays deferred calls, but does not stop them."""

import subprocess
import sys
from pathlib import Path

import pytest

from deferring import Deferring
from rig import ROOMY

SLOW_SYNC = Path(__file__).parents[1] / "harness/slow_sync.c"


@pytest.mark.skipif(sys.platform != "linux", reason="needs LD_PRELOAD")
def test_a_deferred_call_is_sent_although_each_sync_outlasts_the_tolerance(
    with_sqlite: Deferring, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    library, delay_ms = tmp_path / "slow_sync.so", tmp_path / "delay"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, SLOW_SYNC, "-ldl"], check=True)
    monkeypatch.setenv("LD_PRELOAD", str(library))
    monkeypatch.setenv("SLOW_SYNC_FILE", str(delay_ms))
    with_sqlite.start('dispatch_tolerance = "200ms"' + ROOMY)
    delay_ms.write_text("300")

    assert with_sqlite.ends(with_sqlite.defer()) == ["succeeded"]
