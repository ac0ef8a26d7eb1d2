"""Ports for the servers of tests."""

import random
import socket
from contextlib import suppress


def free_port() -> int:
    """A port that nobody has. A system gives higher ones to outgoing connections, which could take it before a server does.

    Tests in other processes look for ports, too. Each claims its own by holding the UDP port of the same number.
    """
    while True:
        address = "127.0.0.1", random.randrange(10_000, 32_000)
        with suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as claim, socket.socket() as probe:
            claim.bind(address)
            probe.bind(address)
            claim.detach()
            return address[1]


def free_address() -> str:
    return f"127.0.0.1:{free_port()}"
