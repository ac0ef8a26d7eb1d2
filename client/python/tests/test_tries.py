"""The error that a caller gets after several failed attempts."""

import pytest

from tollgate_client.engine.fault import Fault
from tollgate_client.engine.tries import Tries
from tollgate_client.errors import TollgateError

OF_NODE = Fault("no leader", reason="NO_LEADER")
OF_BALANCER = Fault("answered 503", is_unsent=True, is_of_gateway=True)
REFUSED = Fault("connection refused", is_unsent=True)
WRONG_PORT = Fault("wrong port", is_unsent=True, is_misconfiguration=True)
TOO_LARGE = Fault("answered 413", "invalid_argument")
TIMEOUT = Fault("timed out", is_late=True)


@pytest.mark.parametrize(
    ("first", "last", "reported"),
    [
        (OF_BALANCER, TIMEOUT, OF_BALANCER),
        (OF_BALANCER, REFUSED, REFUSED),
        (OF_NODE, REFUSED, OF_NODE),
        (OF_NODE, TOO_LARGE, TOO_LARGE),
        (REFUSED, OF_NODE, OF_NODE),
        (WRONG_PORT, TIMEOUT, TIMEOUT),
    ],
)
def test_the_error_names_the_most_useful_cause(first, last, reported):
    tries = Tries(0, 5, 0, repeat=True, nodes=3)
    tries.begin(0)
    tries.failed(first, 4, 5)
    tries.begin(4)
    with pytest.raises(TollgateError, match=reported.message):
        tries.failed(last, 5, 5)
