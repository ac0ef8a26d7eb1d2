"""Runs a sample worker against a mock vendor that responds only when the test says so."""

import os
import queue
import select
import subprocess
import threading
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from tollgate.v1 import resource_pb2

from fixtures.cluster import until_answered
from fixtures.limits import daily, seconds, slots
from harness import PATIENCE_S, eventually
from harness.sandbox import ROOT

PATH = "/contacts?limit=1"
LEASE_S = 24  # A renewal has two thirds of the lease to find a new leader, which must be ample on a busy machine.
WAIT_S = 2 * PATIENCE_S  # Longer than the samples retry, and shorter than they wait for the vendor.


class Call(ExitStack):
    """One run of a sample, with its own vendor. Both end with the `with` block."""

    def __init__(self, worker, nodes, resource, *operation, path=PATH):
        super().__init__()
        vendor = self.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Vendor))
        vendor.requests = self.requests = []
        vendor.responses = self.responses = queue.Queue()
        vendor.hung_up = self.hung_up = threading.Event()
        threading.Thread(target=vendor.serve_forever, daemon=True).start()
        self.callback(vendor.shutdown)
        environment = os.environ | {"TOLLGATE_NODES": ",".join(node.client for node in nodes), "VENDOR_TOKEN": "token"}
        command = [*worker, resource, f"http://127.0.0.1:{vendor.server_port}{path}", *operation]
        self.process = self.enter_context(
            subprocess.Popen(command, cwd=ROOT, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        )
        self.callback(self.process.kill)
        self.path, self.errors = path, ""

    def wait_for_request(self):
        assert eventually(lambda: self.requests or self.process.poll() is not None, WAIT_S)
        assert self.requests, self.process.communicate()

    def respond(self, status, headers=None, body=b""):
        self.responses.put((status, headers or {}, body))

    def result(self):
        """The exit status and output of the worker, which must have called the vendor exactly once."""
        output, self.errors = self.process.communicate(timeout=WAIT_S)
        assert self.requests == [(self.path, "Bearer token")], self.errors
        return self.process.returncode, output


class Vendor(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.requests.append((self.path, self.headers["authorization"]))
        while self.server.responses.empty():
            if select.select([self.connection], [], [], 0.1)[0]:  # The worker sends nothing more, so this is the end of the stream.
                self.server.hung_up.set()
                return
        status, headers, body = self.server.responses.get()
        self.send_response(status)
        for name, value in {"Content-Length": str(len(body)), **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)


def create_resource(cluster, name, lease=LEASE_S, **fields):
    """Without a lease, the resource has no slots."""
    limits = [slots(1, lease=lease), daily(100)] if lease else [daily(100)]
    resource = resource_pb2.Resource(name=name, limits=limits, dispatch_tolerance=seconds(5), **fields)
    cluster.leader().resources.CreateResource(resource_pb2.CreateResourceRequest(resource=resource), timeout=PATIENCE_S)


def held(node, resource):
    """The ids of the permits that hold a slot."""
    request = resource_pb2.GetResourceUsageRequest(name=resource)
    return [permit.permit_id for permit in until_answered(lambda: node.resources.GetResourceUsage(request, timeout=5)).held]
