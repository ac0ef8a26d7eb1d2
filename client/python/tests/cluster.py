"""Three nodes of Tollgate as processes, on free ports of loopback."""

import contextlib
import os
import random
import signal
import socket
import subprocess
import time

import tollgate_client as tollgate

PATIENCE = 180


def free_ports(count):
    """Ports that nobody has. A system gives higher ones to outgoing connections, which could take them before a node does.

    Holding the UDP port of the same number keeps other processes' tests from choosing it."""
    ports = []
    while len(ports) < count:
        port = random.randrange(10_000, 32_000)
        with contextlib.suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as claim, socket.socket() as free:
            claim.bind(("127.0.0.1", port))
            free.bind(("127.0.0.1", port))
            claim.detach()
            ports.append(port)
    return ports


class Cluster:
    """Nodes that can be killed and started again."""

    def __init__(self, directory):
        self.directory = directory
        ports = free_ports(9)
        listen = [{name: f"127.0.0.1:{ports.pop()}" for name in ("client", "peer", "http")} for _ in range(3)]
        self.addresses = [node["client"] for node in listen]
        self.nodes = ",".join(self.addresses)
        members = ", ".join(
            f'{{ id = {id}, peer = "{node["peer"]}", client = "{node["client"]}", http = "{node["http"]}" }}'
            for id, node in enumerate(listen, 1)
        )
        for id, node in enumerate(listen, 1):
            ports = "".join(f'{name} = "{address}"\n' for name, address in node.items())
            (directory / f"{id}.toml").write_text(
                f'[node]\nid = {id}\ndata_dir = "{directory}/{id}"\n[listen]\n{ports}'
                f'[cluster]\nname = "python"\nmembers = [{members}]\n'
            )
        self.processes = [None] * 3
        for index in range(3):
            self.start(index)
        self.client = tollgate.Client(self.nodes, deadline=PATIENCE)
        self.client.request("ResourceService/ListResources", idempotent=True)

    def start(self, index):
        with open(self.directory / f"{index + 1}.log", "ab") as log:
            command = [os.environ["TOLLGATE"], "server", "--config", self.directory / f"{index + 1}.toml"]
            self.processes[index] = subprocess.Popen(command, stdout=log, stderr=log)

    def kill_leader(self):
        """As `kill -9` does. Returns which it was."""
        # A node that has just started may know of no leader.
        known = self.wait_for(lambda: self.client.request("ClusterService/GetCluster", idempotent=True).get("leaderId"))
        leader = int(known) - 1
        self.processes[leader].send_signal(signal.SIGKILL)
        self.processes[leader].wait()
        return leader

    def stop(self):
        for process in self.processes:
            process.kill()
            process.wait()

    def define(self, name, **limits):
        """A resource with so many slots, or so many calls a second."""
        kinds = {
            "slots": lambda slots: {"concurrency": {"slots": slots, "leaseDefault": "20s"}},
            "per_second": lambda rate: {"tokenBucket": {"capacity": str(rate), "refillAmount": str(rate), "refillPeriod": "1s"}},
        }
        limits = [{"name": name, **kinds[name](amount)} for name, amount in limits.items()]
        self.client.request("ResourceService/CreateResource", {"resource": {"name": name, "limits": limits}})
        return name

    def held(self, name):
        """The slots that are held."""
        return self.client.request("ResourceService/GetResourceUsage", {"name": name}, idempotent=True).get("held", [])

    def wait_for(self, condition):
        end = time.monotonic() + PATIENCE
        while not (value := condition()):
            assert time.monotonic() < end, "it never came"
            time.sleep(0.02)
        return value
