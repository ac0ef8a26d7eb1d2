"""A bridge for pods and a DNS server. They exist only in the tests' own network namespace, which has no other routes."""

import itertools
import socketserver
import threading
from pathlib import Path

from dnslib import QTYPE, RCODE, RR, A, DNSRecord

from processes import run

GATEWAY = "10.79.0.1"


class Network:
    def __init__(self) -> None:
        self.names: dict[str, list[str]] = {}
        self._hosts = itertools.count(10)
        run("mount", "-t", "tmpfs", "tmpfs", "/run")  # for /run/netns
        run("ip", "link", "add", "pods", "type", "bridge")
        run("ip", "address", "add", f"{GATEWAY}/24", "dev", "pods")
        run("ip", "link", "set", "pods", "up")
        network = self

        class Handler(socketserver.BaseRequestHandler):
            def handle(self) -> None:
                query, socket = self.request
                socket.sendto(network._answer(query), self.client_address)

        self._server = socketserver.UDPServer((GATEWAY, 53), Handler)
        threading.Thread(target=self._server.serve_forever, args=[0.05], daemon=True).start()

    def attach(self) -> str:
        """Creates a network namespace, and returns its address, which is also its name. No address is used twice."""
        host = next(self._hosts)
        address = f"10.79.0.{host}"
        run("ip", "netns", "add", address)
        run("ip", "link", "add", f"pod{host}", "type", "veth", "peer", "name", "eth0", "netns", address)
        run("ip", "link", "set", f"pod{host}", "master", "pods", "up")
        run("ip", "-n", address, "-batch", "-", stdin=f"address add {address}/24 dev eth0\nlink set eth0 up\nlink set lo up\n")
        return address

    def detach(self, address: str) -> None:
        """From now on, nothing answers at this address."""
        run("ip", "link", "delete", f"pod{address.rpartition('.')[2]}")
        run("ip", "netns", "delete", address)

    def resolv_conf(self, path: Path, search: str) -> Path:
        path.write_text(f"nameserver {GATEWAY}\nsearch {search}\noptions ndots:5\n")
        return path

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()
        run("ip", "link", "delete", "pods")
        run("umount", "--lazy", "/run")

    def _answer(self, packet: bytes) -> bytes:
        query = DNSRecord.parse(packet)
        reply = query.reply()
        addresses = self.names.get(str(query.q.qname).rstrip("."), [])
        if not addresses:
            reply.header.rcode = RCODE.NXDOMAIN
        elif query.q.qtype == QTYPE.A:
            reply.add_answer(*(RR(query.q.qname, rdata=A(address), ttl=5) for address in addresses))
        return bytes(reply.pack())
