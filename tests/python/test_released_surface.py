"""What scripts, files and dashboards rely on is there in every later version."""

import os
import subprocess
import time
import urllib.request

import pytest

from cluster import PATIENCE_S
from ports import free_address
from surface import FILES, RELEASED, released, surface, tollgate


def test_no_command_answer_metric_or_preset_is_gone(cluster):
    present = surface(cluster)
    for version, lines in released().items():
        gone = sorted(lines - present)
        assert not gone, f"{version} had, and this version has not:\n" + "\n".join(gone)


def test_a_backup_of_definitions_says_what_the_file_said_that_it_came_from(cluster):
    assert tollgate("resource", "apply", "--file", str(FILES / "all-kinds.toml"), cluster=cluster).returncode == 0
    again = tollgate("resource", "apply", "--file", str(FILES / "backup.toml"), cluster=cluster)
    assert "unchanged released/all" in again.stdout, again


@pytest.mark.parametrize("file", RELEASED.glob("*/files/tollgate.toml"), ids=lambda file: file.parts[-3])
def test_a_node_starts_with_the_configuration_of_every_version(file, tmp_path):
    client, peer, http = (free_address() for _ in range(3))
    # Places of this machine; the rest is the file's.
    places = ["--data-dir", tmp_path / "data", "--member", f"id=1,peer={peer},client={client}"]
    listen = ["--listen-client", client, "--listen-peer", peer, "--listen-http", http]
    command = [os.environ["TOLLGATE"], "server", "--config", file, *places, *listen]
    # Files that the configuration names.
    for certificate in (["authority"], ["node", "1", "--host", "localhost"]):
        assert tollgate("cert", *certificate, "--dir", str(tmp_path)).returncode == 0
    (tmp_path / "administrator.token").write_text("secret" * 6)
    log = tmp_path / "log"
    with open(log, "wb") as lines, subprocess.Popen(command, stderr=lines, cwd=tmp_path) as node:
        try:
            assert is_ready(f"http://{http}/readyz", node), log.read_text()
        finally:
            node.kill()


def is_ready(url, node):
    """Whether a node gets ready before it ends."""
    deadline = time.monotonic() + PATIENCE_S
    while node.poll() is None and time.monotonic() < deadline:
        try:
            return urllib.request.urlopen(url, timeout=5).status == 200
        except OSError:
            time.sleep(0.05)
    return False
