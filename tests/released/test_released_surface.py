"""What scripts, files and dashboards rely on is there in every later version."""

import json
import shutil
import subprocess
import threading
import time
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl

import pytest
import tomllib
from tollgate.v1 import resource_pb2

from fixtures.cluster import Cluster
from fixtures.command_line import output, tollgate
from harness import PATIENCE_S, RELEASED, Proxy, Server, binary, free_address, get
from surface import FILES, PROJECT, released, surface

FILES_0_3 = RELEASED / "0.3.0" / "files"
FILES_0_4 = RELEASED / "0.4.0" / "files"
PRESET = FILES_0_3 / "preset.toml"
LATER_PRESETS = [RELEASED / version / "files/preset.toml" for version in ("0.4.0", "0.5.0", "0.6.0", "0.9.0")]
# tests/packages/run installs it in target/.
HELM = shutil.which("helm") or shutil.which(PROJECT / "target/tools/bin/helm")


def test_no_released_command_output_field_metric_or_preset_is_removed(cluster):
    present = surface(cluster)
    for version, lines in released().items():
        gone = sorted(lines - present)
        assert not gone, f"{version} had, and this version has not:\n" + "\n".join(gone)


def test_a_released_backup_has_the_same_definitions_as_its_source_file(cluster):
    assert tollgate("resource", "apply", "--file", str(FILES / "all-kinds.toml"), cluster=cluster).returncode == 0
    again = tollgate("resource", "apply", "--file", str(FILES / "backup.toml"), cluster=cluster)
    assert "unchanged released/all" in again.stdout, again


@pytest.mark.parametrize("file", RELEASED.glob("*/files/tollgate.toml"), ids=lambda file: file.parts[-3])
def test_a_node_starts_with_the_configuration_of_every_version(file, tmp_path):
    client, peer, http = (free_address() for _ in range(3))
    # Places of this machine; the rest is the file's.
    has_peers = "peers" in tomllib.loads(file.read_text())["cluster"]
    founders = ["--advertise", "127.0.0.1", "--peers", peer] if has_peers else ["--member", f"id=1,peer={peer},client={client}"]
    places = ["--data-dir", tmp_path / "data", *founders]
    listen = ["--listen-client", client, "--listen-peer", peer, "--listen-http", http]
    # Files that the configuration names.
    for certificate in (["authority"], ["node", "1", "--host", "localhost"]):
        assert tollgate("cert", *certificate, "--dir", str(tmp_path)).returncode == 0
    (tmp_path / "administrator.token").write_text("secret" * 6)
    (tmp_path / "traces.headers").write_text("x-api-key=secret")
    shutil.copy(PRESET, tmp_path)
    with Server(tmp_path / "node.log", binary(), "server", "--config", file, *places, *listen) as node:
        node.wait_until(lambda: get(f"http://{http}/readyz") is not None)


@pytest.fixture(scope="module")
def defined():
    """A cluster with the preset of 0.3.0, and the resources of 0.1.0 and 0.3.0."""
    cluster = Cluster()
    for node in cluster.nodes:
        node.environment = {"TOLLGATE_PRESETS": str(PRESET)}
    with cluster:
        for file in (FILES / "resources.toml", FILES_0_3 / "resources.toml"):
            output("resource", "apply", "--file", file, "--preset-file", PRESET, cluster=cluster)
        yield cluster


class Echo(BaseHTTPRequestHandler):
    """A vendor that responds with the path and the credential of the request. The proxy would mask that in lower case."""

    def do_GET(self):
        self.respond({"path": self.path, "authorization": self.headers.get("authorization", "").upper() or None})

    def do_POST(self):
        """Issues an access token that is the request's refresh token."""
        form = dict(parse_qsl(self.rfile.read(int(self.headers["content-length"])).decode()))
        self.respond({"access_token": form["refresh_token"]})

    def respond(self, document):
        body = json.dumps(document).encode()
        self.send_response(200)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@pytest.fixture
def origin():
    """The URL of a vendor on loopback."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Echo) as vendor:
        threading.Thread(target=vendor.serve_forever, args=(0.02,), daemon=True).start()
        yield f"http://127.0.0.1:{vendor.server_port}"
        vendor.shutdown()


def test_a_proxy_works_with_a_v0_3_config(defined, origin, tmp_path):
    config = (FILES_0_3 / "proxy.toml").read_text().replace("http://127.0.0.1:8080", origin)
    # An upstream without an origin would call the real vendor.
    assert {upstream.get("origin") for upstream in tomllib.loads(config)["upstream"]} == {origin}
    (tmp_path / "proxy.toml").write_text(config)
    for secret in ("hubspot-client.secret", "hubspot.token", "openai-1.key", "openai-2.key"):
        (tmp_path / secret).write_text(f"secret-of-{secret}")
    assert tollgate("cert", "authority", "--dir", str(tmp_path)).returncode == 0
    with Proxy(tmp_path, defined.addresses, "--config", "proxy.toml") as proxy:
        company = "/crm/v3/objects/companies/7"
        seen = {"path": company, "authorization": "Bearer secret-of-hubspot.token".upper()}
        assert call(proxy, f"/hubspot/acme{company}") == ("vendor", seen)
        # The proxy stores the response after it has passed it on.
        deadline = time.monotonic() + PATIENCE_S
        while (again := call(proxy, f"/hubspot/acme{company}"))[0] == "coalesced":
            assert time.monotonic() < deadline
        assert again == ("cache", seen)
        for number in (1, 2):
            _, seen = call(proxy, "/openai/acme/v1/models", {"tollgate-key": f"project-{number}"})
            assert seen == {"path": "/v1/models", "authorization": f"Bearer secret-of-openai-{number}.key".upper()}
        assert call(proxy, "/services/data") == ("vendor", {"path": "/services/data", "authorization": None})
    assert [each.consumer for each in usage(defined, "hubspot/acme").consumers] == ["enrichment"]


def test_a_proxy_works_with_a_v0_4_config(defined, origin, tmp_path, monkeypatch):
    config = (FILES_0_4 / "vendors.toml").read_text().replace("http://127.0.0.1:8080", origin)
    assert all(upstream["origin"].startswith(origin) for upstream in tomllib.loads(config)["upstream"])
    (tmp_path / "vendors.toml").write_text(config)
    for secret in ("salesforce-client.secret", "salesforce-refresh.token"):
        (tmp_path / secret).write_text(f"secret-of-{secret}")
    monkeypatch.setenv("EXAMPLE_API_KEY", "key")
    output("resource", "apply", "--file", tmp_path / "vendors.toml", cluster=defined)
    with Proxy(tmp_path, defined.addresses, "--config", "vendors.toml", "--state-dir", "state") as proxy:
        assert call(proxy, "/example/people") == ("vendor", {"path": "/v2/people?api_key=key", "authorization": None})
        for key, credential in ("project-1", "Token key"), ("project-2", "Basic a2V5Og=="):
            assert call(proxy, "/openai/acme/v1/models", {"tollgate-key": key})[1]["authorization"] == credential.upper()
        _, seen = call(proxy, "/services/data", {"host": "salesforce.proxy.internal"})
        assert seen == {"path": "/services/data", "authorization": "Bearer secret-of-salesforce-refresh.token".upper()}
    assert len(usage(defined, "example").limits) == 2


def test_a_proxy_applies_the_routes_of_a_v0_3_preset(defined, origin, tmp_path):
    arguments = [f"acme/main={origin}", "--allow-private", "--preset-file", str(PRESET)]
    with Proxy(tmp_path, defined.addresses, *arguments) as proxy:
        assert call(proxy, "/acme/main/v1/teams/7/users?mode=search")[0] == "vendor"
    minute = usage(defined, "acme/main").limits[0]
    assert minute.counters[0].used == 2, "the route sets this cost"


@pytest.mark.parametrize("preset", [PRESET, *LATER_PRESETS], ids=lambda file: file.parts[-3])
def test_a_released_preset_still_parses_a_rate_limit_response(preset):
    assert output("preset", "check", preset)["vendor"] == "acme"
    read = output("preset", "read", "acme", "--preset-file", preset, "--file", FILES_0_3 / "answer.txt")
    was = {"limited": True, "code": "QUOTA_EXCEEDED", "exhausted": ["minute"], "concerns": [], "retry_after_seconds": 5}
    assert {key: read.get(key) for key in was} == was
    assert [(limit["name"], limit["remaining"]) for limit in read["limits"]] == [("minute", 7)]


@pytest.mark.parametrize("file", RELEASED.glob("*/files/values.yaml"), ids=lambda file: file.parts[-3])
@pytest.mark.skipif(not HELM, reason="helm is missing")
def test_the_chart_takes_the_values_of_every_version(file):
    # The chart's schema refuses unknown keys.
    command = [HELM, "template", "acme", PROJECT / "deploy/kubernetes/chart", "--values", file]
    rendered = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_S)
    assert rendered.returncode == 0, rendered.stderr
    assert "kind: StatefulSet" in rendered.stdout


def call(proxy, path, headers=None):
    """The source of a proxy's response, and its body."""
    request = urllib.request.Request(proxy.url + path, headers=headers or {})
    with urllib.request.urlopen(request, timeout=PATIENCE_S) as response:
        return response.headers["tollgate-source"], json.load(response)


def usage(cluster, resource):
    request = resource_pb2.GetResourceUsageRequest(name=resource)
    return cluster.leader().resources.GetResourceUsage(request, timeout=PATIENCE_S)
