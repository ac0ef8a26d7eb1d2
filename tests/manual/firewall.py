"""Cuts a node off from its peers, while workers can still reach it."""

import socket
import threading
from contextlib import ExitStack, suppress

from harness import Node, free_address


class Firewall(ExitStack):
    """Relays the connections to a node's peer address. Create it before the node starts."""

    def __init__(self, node: Node) -> None:
        super().__init__()
        self.target = free_address()
        node.environment = {**node.environment, "TOLLGATE_LISTEN_PEER": self.target}
        self.listener = self.enter_context(socket.create_server(host_and_port(node.peer)))
        self.callers: list[socket.socket] = []
        self.accepting = threading.Thread(target=self.accept, daemon=True)
        self.accepting.start()
        self.callback(self.cut)

    def cut(self) -> None:
        # Peers reconnect, so the listener must end first. Closing would not wake the threads that use a socket.
        shut_down(self.listener)
        self.accepting.join()
        for caller in self.callers:
            shut_down(caller)

    def accept(self) -> None:
        with suppress(OSError):
            while True:
                caller = self.listener.accept()[0]
                self.callers.append(caller)
                threading.Thread(target=self.relay, args=[caller], daemon=True).start()

    def relay(self, caller: socket.socket) -> None:
        with suppress(OSError), caller, socket.create_connection(host_and_port(self.target)) as node:
            threading.Thread(target=copy, args=[node, caller], daemon=True).start()
            copy(caller, node)


def copy(source: socket.socket, sink: socket.socket) -> None:
    with suppress(OSError):
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(1 << 16):
            sink.sendall(data)
    shut_down(sink)


def shut_down(connection: socket.socket) -> None:
    with suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)


def host_and_port(address: str) -> tuple[str, int]:
    host, port = address.split(":")
    return host, int(port)
