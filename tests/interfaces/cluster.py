"""The harness's cluster, with gRPC stubs to call each node."""

import pathlib
import tempfile
import time

import grpc
from tollgate.v1 import cluster_pb2_grpc, permit_pb2_grpc, resource_pb2_grpc

import harness
from harness import PATIENCE_S


class Node(harness.Node):
    """A node with stubs. Its channel outlives restarts, because other threads use it while the node is down."""

    def __init__(self, number, ports, directory, program):
        super().__init__(number, ports, directory, program)
        # The channel must reconnect quickly when a killed node is back.
        options = [("grpc.max_reconnect_backoff_ms", 200), ("grpc.initial_reconnect_backoff_ms", 50)]
        self.channel = grpc.insecure_channel(self.client, options=options)
        self.permits = permit_pb2_grpc.PermitServiceStub(self.channel)
        self.resources = resource_pb2_grpc.ResourceServiceStub(self.channel)
        self.cluster = cluster_pb2_grpc.ClusterServiceStub(self.channel)


class Cluster(harness.Cluster):
    """Three nodes with stubs. By default, their directory is a new one that outlasts the tests."""

    node_type = Node

    def __init__(self, directory=None, ports=()):
        super().__init__(directory or pathlib.Path(tempfile.mkdtemp(prefix="tollgate-python-")), ports)
        for node in self.nodes:
            self.callback(node.channel.close)

    def followers(self):
        leader = self.leader()
        return [n for n in self.nodes if n is not leader and n.alive()]


def until_answered(call):
    """Repeats a call until a leader answers it."""
    deadline = time.monotonic() + PATIENCE_S
    while True:
        try:
            return call()
        except grpc.RpcError as error:
            assert error.code() in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED), error
            assert time.monotonic() < deadline, f"not answered in {PATIENCE_S} s: {error}"
            time.sleep(0.05)
