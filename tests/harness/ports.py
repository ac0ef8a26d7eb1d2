"""Loopback ports for the servers that tests start."""

import random
import socket
from contextlib import suppress


def free_port(count: int = 1) -> int:
    """Returns an unused port below the range for outgoing connections, which could take a port before the server binds it.

    This process holds the UDP port of the same number until it exits, so that tests in other processes skip the port.
    With `count`, the result is the first of that many consecutive ports.
    """
    while True:
        first = random.randrange(10_000, 32_000)
        if all(_claim(port) for port in range(first, first + count)):
            return first


def _claim(port: int) -> bool:
    with suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as claim, socket.socket() as probe:
        claim.bind(("127.0.0.1", port))
        probe.bind(("127.0.0.1", port))
        claim.detach()
        return True
    return False


def free_address() -> str:
    return f"127.0.0.1:{free_port()}"


def accepts(address: str) -> bool:
    """Whether a server accepts connections at `host:port`."""
    host, port = address.split(":")
    with suppress(OSError), socket.create_connection((host, int(port)), timeout=1):
        return True
    return False
