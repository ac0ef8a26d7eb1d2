"""Runs the examples of docs/operating and of the generated reference that need only one node."""

import re

import pytest

from harness import eventually
from harness.sandbox import ROOT, Sandbox, blocks, stop

READY = "curl -sf http://127.0.0.1:7602/readyz"
PROXY = "tollgate proxy hubspot/acme=http://127.0.0.1:9000 --allow-private --listen 127.0.0.1:7680"


def example(page, words):
    """The first block of a page that contains the words. A block may be indented, as in a list."""
    found = re.findall(r"^ *```\w+\n(.*?)^ *```$", (ROOT / "docs" / page).read_text(), re.M | re.S)
    return next(block for block in found if words in block)


def follow(sandbox, script):
    return sandbox.check(f"set -e\n{script}")


@pytest.fixture
def sandbox(tmp_path):
    with Sandbox(tmp_path) as sandbox:
        sandbox.environment["XDG_DATA_HOME"] = str(tmp_path)
        yield sandbox


@pytest.fixture
def node(sandbox):
    """The node of the page on installing, after its first permit."""
    started = sandbox.start("tollgate server", READY)
    assert "granted" in follow(sandbox, example("operating/install.md", "tollgate acquire"))
    return started


def test_one_machine_grants_permits_for_its_vendor_and_for_a_later_resource(sandbox):
    up = example("operating/install.md", "tollgate up")
    sandbox.start(re.sub(r"https://\S+", "http://127.0.0.1:9000", up), "grep Ctrl-C $LOG")
    sandbox.check("tollgate acquire hunter")
    assert "granted" in follow(sandbox, example("operating/install.md", "tollgate acquire"))


def test_a_node_answers_the_checks_of_the_manual(sandbox, node):
    follow(sandbox, example("operating/cluster-down.md", "--check"))
    follow(sandbox, example("operating/runbook.md", "resource why"))
    assert "hubspot:professional" in follow(sandbox, example("reference/presets.md", "preset show"))
    assert follow(sandbox, example("reference/metrics.md", "curl")) == "tollgate_is_leader 1\n"
    command, reason = example("reference/errors.md", "curl").removeprefix("$ ").splitlines()
    assert f'"reason":"{reason}"' in sandbox.check(command.partition(" | jq")[0])


def test_a_backup_is_restored_into_a_new_cluster(sandbox, node):
    follow(sandbox, example("operating/backup.md", "tollgate backup"))
    stop(node)
    sandbox.start("tollgate server --cluster tollgate-2 --data-dir new", READY)
    assert sandbox.run(example("operating/backup.md", "tollgate backup")).returncode == 6
    follow(sandbox, example("operating/backup.md", "tollgate restore"))
    sandbox.check("tollgate resource get hubspot/acme")


def test_deferred_calls_continue_after_the_log_is_abandoned(sandbox, node):
    """No known request panics, so a kill stands in for the panic. The procedure never reads the old log."""
    follow(sandbox, example("operating/backup.md", "tollgate backup"))
    sandbox.check("tollgate resource create later --limit 1/s && tollgate resource pause hubspot/acme")
    sandbox.start("python3 -m http.server 9000 --bind 127.0.0.1", "curl -s http://127.0.0.1:9000")
    vendor_log = sandbox.last_log
    proxy = sandbox.start_proxy(f"{PROXY} --store store")
    for name in ("suspect", "harmless"):
        headers = f"-H 'Tollgate-Defer: true' -H 'Tollgate-Consumer: import/{name}'"
        sandbox.check(f"curl -sf {headers} 'http://127.0.0.1:7680/hubspot/acme/?{name}'")
    node.kill()
    node.wait()

    stop(proxy)
    sandbox.start("tollgate server --cluster tollgate-2 --data-dir new", READY)
    follow(sandbox, example("operating/backup.md", "tollgate restore"))
    assert "later " not in sandbox.check("tollgate resource resume hubspot/acme && tollgate resource list")
    sandbox.start_proxy(f"{PROXY} --store store --store-paused")
    follow(sandbox, example("operating/runbook.md", "import/suspect"))
    sandbox.check("tollgate calls watch")
    assert re.findall(r"GET /\?(\w+)", vendor_log.read_text()) == ["harmless"]


def test_a_cluster_without_a_backup_waits_for_the_vendors_window(sandbox):
    sandbox.start("tollgate server", READY)
    (sandbox.directory / "resources.toml").write_text('[[resource]]\nname = "hubspot/acme"\nlimits = "1000/day"')
    follow(sandbox, example("operating/runbook.md", "--for 24h"))
    assert sandbox.run("tollgate acquire hubspot/acme").returncode == 3


def test_a_backup_passes_through_the_pipes_of_kubectl(sandbox, node):
    def in_pod(words):
        return re.sub(r"kubectl .*? -- ", "", example("operating/kubernetes.md", words))

    follow(sandbox, in_pod("$file.new"))
    follow(sandbox, in_pod("--no-quorum"))
    stop(node)
    sandbox.start("tollgate server --cluster tollgate-2 --data-dir new", READY)
    follow(sandbox, in_pod("tollgate restore"))
    sandbox.check("tollgate resource get hubspot/acme")


def test_a_cluster_is_founded_with_tls_and_tokens(sandbox):
    def on_loopback(words):
        return re.sub(r"node(\d)\.example", r"127.0.0.\1", example("operating/install.md", words))

    follow(sandbox, on_loopback("tollgate init"))
    for number in (1, 2, 3):
        start = f"tollgate server --config secrets/127.0.0.{number}/tollgate.toml"
        sandbox.start(start, f"curl -sf http://127.0.0.{number}:7602/livez")
    sandbox.check(f"until {READY}; do sleep 0.1; done")
    follow(sandbox, on_loopback("export TOLLGATE_NODES"))
    assert "crm-sync" in sandbox.check("tollgate token list")
    assert sandbox.run("env -u TOLLGATE_TOKEN_FILE tollgate token list").returncode != 0


def test_the_proxy_fails_closed_while_the_cluster_is_down(sandbox, node):
    sandbox.start_proxy(PROXY)
    stop(node)
    session = next(text for language, text in blocks("docs/operating/cluster-down.md") if language == "console")
    command, *printed = session.removeprefix("$ ").splitlines()
    assert set(printed) <= set(sandbox.check(f"{command} --silent").splitlines())
    sandbox.check("curl -sf http://127.0.0.1:7682/livez")
    assert sandbox.run("tollgate cluster status --check --timeout 3s").returncode == 4

    # The proxy is healthy again without a further call.
    sandbox.start("tollgate server", READY)
    assert eventually(lambda: sandbox.run("curl -sf http://127.0.0.1:7682/healthz").returncode == 0)


def test_served_metrics_have_the_types_and_labels_of_the_reference(sandbox, node):
    """tools/reference reads the source, so this compares its page with real scrapes."""
    sandbox.start("python3 -m http.server 9000 --bind 127.0.0.1", "curl -s http://127.0.0.1:9000")
    sandbox.start_proxy(PROXY)
    sandbox.check("curl -s http://127.0.0.1:7680/hubspot/acme/missing && tollgate resource pause hubspot/acme")
    assert sandbox.run("tollgate acquire hubspot/acme").returncode == 3
    scraped = sandbox.check("curl -sf http://127.0.0.1:7602/metrics http://127.0.0.1:7682/metrics")
    rows = re.findall(r"^\| `(\w+)` \| (\w+) \| (.*?) \|", (ROOT / "docs/reference/metrics.md").read_text(), re.M)
    documented = {name.removesuffix("_total"): (kind, set(re.findall(r"\w+", labels))) for name, kind, labels in rows}
    types = re.findall(r"^# TYPE (\w+?)(?:_total)? (\w+)$", scraped, re.M)
    assert len(types) > 40
    for name, kind in types:
        series = re.search(rf"^{name}(?:_total|_count)?(\{{.*\}})? ", scraped, re.M)
        assert documented.get(name) == (kind, set(re.findall(r'(\w+)="', series[1] or ""))), name
