"""The workers that the README and the quickstart print, and the Python sample as a module."""

import os
import re
import signal
import subprocess
import sys
import uuid
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from fixtures.cluster import Cluster
from harness import eventually
from harness.sandbox import ROOT, blocks
from stub_worker import WAIT_S, WORKERS, Vendor, create_resource, held, keeps_slot, refusing_origin

each_page = pytest.mark.parametrize("page", ["README.md", "docs/quickstart.md"])

FORKING_PROGRAM = """
import multiprocessing, signal, sys
import httpx, worker

assert signal.getsignal(signal.SIGTERM) == signal.SIG_DFL

def get(path):
    return worker.call(httpx.Request("GET", sys.argv[1] + path), resource=sys.argv[2]).status_code

print(get("/parent"), flush=True)
with multiprocessing.get_context("fork").Pool(2) as pool:
    print(*pool.map(get, ["/child", "/child"]))
print(get("/parent"))
"""

IMPORTING_PROGRAM = """
import os, sys
import httpx, worker

worker.vendor(os.getpid())
before = set(sys.modules)
worker.call(httpx.Request("GET", sys.argv[1]), resource=sys.argv[2])
print(*(name for name in set(sys.modules) - before if name.startswith("anyio")))
"""


@pytest.fixture
def resource(cluster: Cluster) -> str:
    name = f"printed/{uuid.uuid4()}"
    create_resource(cluster, name)
    return name


@contextmanager
def printed_worker(page: str, cluster: Cluster, resource: str, origin: str) -> Iterator[subprocess.Popen[str]]:
    """Runs the page's worker, with other addresses and another resource."""
    [program] = [block for language, block in blocks(page) if language == "python"]
    program = re.sub(r"127\.0\.0\.1:76\d0", cluster.leader().client, program).replace("http://127.0.0.1:9000", origin)
    program = re.sub('"(crm|salesforce/acme)"', f'"{resource}"', program)
    # A shell's background job ignores SIGINT, and so would its children.
    program = "import signal; signal.signal(signal.SIGINT, signal.default_int_handler)\n" + program
    with subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


@each_page
def test_a_printed_worker_frees_its_slot_after_a_refused_connection(page: str, cluster: Cluster, resource: str) -> None:
    with refusing_origin() as origin, printed_worker(page, cluster, resource, origin) as process:
        assert "httpx.ConnectError" in process.communicate(timeout=WAIT_S)[0]
    assert not held(cluster.leader(), resource)


@each_page
@pytest.mark.parametrize("status", [302, 404])
def test_a_printed_worker_sends_one_request_and_frees_its_slot(page: str, status: int, cluster: Cluster, resource: str) -> None:
    with Vendor() as vendor, printed_worker(page, cluster, resource, vendor.origin) as process:
        vendor.respond(status, {"Location": "/elsewhere"})
        assert process.communicate(timeout=WAIT_S)[0].split() == [str(status)]
    assert vendor.paths == ["/contacts"]
    assert not held(cluster.leader(), resource)


@each_page
@pytest.mark.parametrize("error", ["httpx.ReadTimeout", "KeyboardInterrupt"])
def test_a_printed_worker_keeps_its_slot_after(page: str, error: str, cluster: Cluster, resource: str) -> None:
    with Vendor() as vendor, printed_worker(page, cluster, resource, vendor.origin) as process:
        assert eventually(lambda: vendor.paths)
        if error == "KeyboardInterrupt":
            process.send_signal(signal.SIGINT)
        assert error in process.communicate(timeout=WAIT_S)[0]
    assert keeps_slot(cluster.leader(), resource)


def test_the_quickstarts_rust_worker_follows_no_redirect(cluster: Cluster) -> None:
    program = ROOT / "target/debug/examples/quickstart"
    if not program.exists():
        pytest.skip("`cargo build --workspace --examples` has not built the quickstart")
    create_resource(cluster, "crm")
    with Vendor() as vendor:
        vendor.respond(302, {"Location": "/elsewhere"})
        vendor.respond(200)
        # The program has a fixed URL, so the vendor stands in as its proxy.
        variables = {"TOLLGATE_NODES": cluster.addresses, "HTTP_PROXY": vendor.origin}
        assert subprocess.check_output([program], env=variables, text=True, timeout=WAIT_S).split() == ["302"]
    assert vendor.paths == ["http://127.0.0.1:9000/contacts"]
    assert not held(cluster.leader(), "crm")


def test_the_python_sample_installs_no_handler_and_works_after_a_fork(cluster: Cluster, resource: str) -> None:
    with Vendor() as vendor:
        for _ in range(4):
            vendor.respond(200, {"Connection": "keep-alive"})
        command = [sys.executable, "-c", FORKING_PROGRAM, vendor.origin, resource]
        variables = os.environ | {"TOLLGATE_NODES": cluster.addresses}
        assert subprocess.check_output(command, cwd=WORKERS / "python", env=variables, text=True, timeout=WAIT_S).split() == ["200"] * 4
    assert vendor.caller_ports[0] not in vendor.caller_ports[1:3], "a child has used its parent's connection"
    assert not held(cluster.leader(), resource)


def test_the_python_sample_loads_its_event_loop_before_its_first_permit(cluster: Cluster, resource: str) -> None:
    with Vendor() as vendor:
        vendor.respond(200, {})
        command = [sys.executable, "-c", IMPORTING_PROGRAM, vendor.origin, resource]
        variables = os.environ | {"TOLLGATE_NODES": cluster.addresses}
        assert subprocess.check_output(command, cwd=WORKERS / "python", env=variables, text=True, timeout=WAIT_S).split() == []
