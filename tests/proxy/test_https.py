"""Vendors behind TLS."""

import ssl
import time

import pytest

from processes import eventually, tollgate
from rig import ROOMY
from upstream import window


@pytest.fixture
def authorities(rig):
    """Gives the vendor a certificate for 127.0.0.1. Returns the setting that trusts it."""
    tollgate("cert", "authority", "--dir", rig.directory)
    tollgate("cert", "node", 1, "--host=127.0.0.1", "--dir", rig.directory)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(rig.directory / "node-1.pem", rig.directory / "node-1.key")

    def accept():
        connection, address = rig.vendor.socket.accept()
        return context.wrap_socket(connection, server_side=True), address

    rig.vendor.get_request = accept
    rig.vendor.origin = rig.vendor.origin.replace("http", "https")
    return f'authorities = "{rig.directory / "ca.pem"}"'


def test_a_vendor_is_called_only_if_its_certificate_is_right(rig, authorities):
    other_name = rig.vendor.origin.replace("127.0.0.1", "localhost")
    for proxy, words in [
        (rig.start(), b"name its CA in the upstream's `authorities`"),
        (rig.start(ROOMY, f"allow_private = true\n{authorities}", origin=other_name), b"not valid for name"),
    ]:
        refused = proxy.call("/", "POST", b"{}")
        assert (refused.status, words in refused.body) == (502, True), refused.body
    assert rig.vendor.calls == []
    assert rig.start(ROOMY, authorities).call().status == 200


def test_a_permit_that_a_handshake_outlasts_is_replaced(rig, authorities):
    proxy = rig.start('dispatch_tolerance = "2s"' + window("daily", 10, "24h"), authorities)
    accept = rig.vendor.get_request
    rig.vendor.get_request = lambda: time.sleep(2.5) or accept()
    assert proxy.call().status == 200
    assert rig.has_used("daily", 1)
    assert eventually(lambda: sum(rig.cluster.command("history", rig.resource)["resources"][0]["calls"]) >= 2)
