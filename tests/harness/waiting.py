"""Waits for conditions and responses, with a timeout."""

import time
from collections.abc import Callable
from contextlib import suppress
from urllib.request import urlopen

PATIENCE_S = 60  # The timeout of every wait. It is long because the machines that run the tests are shared.

# The bounds of the pause between two checks of a condition.
PAUSE_MIN_S, PAUSE_MAX_S = 0.03, 0.5


def eventually(condition: Callable[[], object], patience_s: float = PATIENCE_S) -> bool:
    """Whether the condition becomes true in time. If it cannot reach a server, it is tried again."""
    began = time.monotonic()
    while (checked_at := time.monotonic()) < began + patience_s:
        with suppress(OSError):
            if condition():
                return True
        # A costly check, such as a command, is repeated less often as the wait gets longer. A cheap check stays frequent.
        check_s, waited_s = time.monotonic() - checked_at, checked_at - began
        time.sleep(max(PAUSE_MIN_S, min(100 * check_s, waited_s / 3, PAUSE_MAX_S)))
    return False


def get(url: str) -> bytes:
    """Returns the body of a successful response. Any other outcome raises an error, so `eventually` can poll with this."""
    with urlopen(url, timeout=PATIENCE_S) as response:
        return bytes(response.read())
