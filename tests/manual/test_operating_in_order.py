"""Follows the pages of docs/operating in their order, on one cluster from `tollgate init`, with TLS and tokens.

The commands run as typed, but each example host is an address on loopback. Commands for systemd are left out.
"""

import re
import shutil
import subprocess
import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness import Postgres, eventually
from harness.postgres import postgres_programs
from harness.sandbox import ROOT, Sandbox, commands, stop

PROXY_CONFIG = '[[upstream]]\nresource = "hubspot/acme"\norigin = "http://127.0.0.1:9000"\nallow_private = true\n'
DEFER = """curl -sf --cacert secrets/ca.pem -H "Tollgate-Token: $TOKEN" -H 'Tollgate-Defer: true' \\
    https://127.0.0.11:7680/hubspot/acme/contacts"""


def example(page: str, words: str) -> str:
    """The first block of a page that contains the words, for loopback."""
    found = re.findall(r"^ *```\w+\n(.*?)^ *```$", (ROOT / "docs/operating" / page).read_text(), re.M | re.S)
    block = textwrap.dedent(next(block for block in found if words in block))
    return re.sub(r"proxy(\d)\.example", r"127.0.0.1\1", re.sub(r"node(\d)\.example", r"127.0.0.\1", block))


class Operator:
    def __init__(self, sandbox: Sandbox) -> None:
        self.sandbox = sandbox
        self.nodes: list[subprocess.Popen[bytes]] = []
        self.proxies: list[subprocess.Popen[bytes]] = []

    def follow(self, page: str, words: str) -> str:
        """Runs each command of a block, and returns their output. A proxy keeps running."""
        output = ""
        for command in commands(example(page, words)):
            if command.startswith("tollgate proxy"):
                port = int(re.findall(r"--listen \S+:(\d+)", command)[0])
                self.proxies.append(self.sandbox.start(command, f"curl -sf http://127.0.0.1:{port + 2}/readyz"))
            elif not command.startswith(("systemctl", "journalctl")):
                output += self.sandbox.check(f"set -o pipefail; {command}")
        return output

    def start_nodes(self) -> None:
        for host in ("127.0.0.1", "127.0.0.2", "127.0.0.3"):
            start = f"tollgate server --config secrets/{host}/tollgate.toml"
            self.nodes.append(self.sandbox.start(start, f"curl -sf http://{host}:7602/livez"))
        self.sandbox.check("for n in 1 2 3; do until curl -sf http://127.0.0.$n:7602/readyz; do sleep 0.1; done; done")


@pytest.fixture
def database() -> Iterator[Postgres]:
    if not postgres_programs():
        pytest.skip("PostgreSQL is not installed")
    with Postgres("fsync=off") as database:
        # The sandbox has its own network and users, and reaches the server at its socket in this directory.
        database.directory.chmod(0o755)
        yield database


def database_url(database: Postgres, name: str) -> str:
    return f"postgres://tollgate@/{name}?host={database.directory}&port={database.port}"


def new_store(database: Postgres, name: str) -> str:
    database.run("psql", database.url(), f"--command=CREATE DATABASE {name}")
    return database_url(database, name)


@pytest.fixture
def operator(tmp_path: Path, database: Postgres) -> Iterator[Operator]:
    """The operator after the pages on installing and security, with three nodes and a proxy."""
    with Sandbox(tmp_path) as sandbox:
        (tmp_path / "proxy.toml").write_text(PROXY_CONFIG)
        (tmp_path / "store.key").write_text("a key of more than thirty-two characters\n")
        (tmp_path / "vendor").mkdir()
        (tmp_path / "vendor/contacts").write_text("the vendor's contacts")
        store = new_store(database, "tollgate")
        sandbox.environment |= {"STORE": store, "TOLLGATE_PROXY_STORE": store, "TOLLGATE_PROXY_STORE_KEY_FILE": "store.key"}
        sandbox.start("python3 -m http.server 9000 --bind 127.0.0.1 --directory vendor", "curl -s http://127.0.0.1:9000")
        operator = Operator(sandbox)

        operator.follow("install.md", "tollgate init")
        operator.start_nodes()
        first_token = operator.follow("install.md", "export TOLLGATE_NODES").split()[-1]
        operator.follow("install.md", "tollgate acquire")
        sandbox.check(f"TOLLGATE_TOKEN={first_token} tollgate acquire hubspot/acme")
        second_token = re.findall(r"tollgate_\S+", operator.follow("security.md", "crm-sync-2"))[0]
        sandbox.check(f"TOLLGATE_TOKEN={second_token} tollgate acquire hubspot/acme")
        assert "the vendor's contacts" in operator.follow("security.md", "cert proxy")
        yield operator


def test_prometheus_scrapes_the_nodes_and_the_proxy(operator: Operator) -> None:
    if not shutil.which("prometheus"):
        pytest.skip("prometheus is missing")
    sandbox = operator.sandbox
    operator.follow("monitoring.md", "token create")
    (sandbox.directory / "prometheus.yml").write_text(example("monitoring.md", "scrape_configs"))
    sandbox.check(f"cp secrets/ca.pem {ROOT}/deploy/alerts.yml .")
    flags = "--config.file=prometheus.yml --storage.tsdb.path=series --web.listen-address=127.0.0.1:9090"
    sandbox.start(f"prometheus {flags}", "curl -sf http://127.0.0.1:9090/-/ready")
    targets = "curl -s http://127.0.0.1:9090/api/v1/targets"
    assert eventually(lambda: sandbox.check(targets).count('"health":"up"') == 4), sandbox.check(targets)


def test_the_runbooks_commands_reach_the_cluster_and_the_proxy(operator: Operator) -> None:
    sandbox = operator.sandbox
    (sandbox.directory / "alert.url").write_text("http://127.0.0.1:9000/slack")
    sender = example("alerts.md", "/etc/tollgate/alert.url").strip().replace("/etc/tollgate/", "")
    sandbox.start(sender, "grep . $LOG")
    operator.follow("cluster-down.md", "--check")
    operator.follow("upgrade.md", "cluster status")
    assert "ready" in operator.follow("upgrade.md", "readyz")
    for words in ("TOLLGATE_PROXY_URL", "journalctl", "import/suspect", "resource why", "dead.jsonl"):
        operator.follow("runbook.md", words)
    sandbox.check("tollgate calls status && tollgate calls list --state dead && tollgate tenant list")


def test_the_backups_are_restored_into_a_new_cluster_a_new_database_and_a_drill(operator: Operator, database: Postgres) -> None:
    sandbox = operator.sandbox
    sandbox.check(f"tollgate resource pause hubspot/acme && {DEFER}")
    operator.follow("backup.md", "tollgate backup")
    operator.follow("backup.md", "pg_dump")

    for node in operator.nodes:
        stop(node)
    sandbox.check("for node in secrets/*/; do mv $node/data $node/old-data; done")
    operator.follow("backup.md", "--refound")
    operator.start_nodes()
    operator.follow("backup.md", "tollgate restore")
    assert "cluster tollgate-2" in sandbox.check("tollgate cluster status")
    assert "my-app" in sandbox.check("tollgate token list")

    sandbox.environment["ADMIN"] = database_url(database, "postgres")
    operator.follow("backup.md", "DROP DATABASE")
    operator.follow("backup.md", "read-write psql")
    operator.follow("runbook.md", "TOLLGATE_PROXY_URL")
    assert eventually(lambda: "hubspot/acme" in sandbox.run("tollgate calls list").stdout)

    # Production's proxy is gone, so the drill's commands can only succeed at the copy.
    stop(operator.proxies[0])
    sandbox.check("tollgate init 127.0.0.1:7700 --cluster drill --dir spare")
    sandbox.start("tollgate server --config spare/127.0.0.1-7700/tollgate.toml", "curl -sf http://127.0.0.1:7702/readyz")
    sandbox.check("export TOLLGATE_CA=spare/ca.pem TOLLGATE_TOKEN_FILE=spare/administrator.token")
    sandbox.environment |= {"DRILL_NODES": "https://127.0.0.1:7700", "DRILL_STORE": new_store(database, "drill")}
    operator.follow("backup.md", "DRILL_NODES")
    assert "hubspot/acme" in operator.follow("backup.md", "tenant list")
