"""What became of work, told to the cluster for its alerts: summed, in the background, and never in the way of the work."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Mapping

from tollgate_client.engine.cluster import Cluster
from tollgate_client.errors import TollgateError

log = logging.getLogger("tollgate_client")

# How long it is summed: monitoring does not look more often.
SUMMED_FOR = 5.0

# How long the cluster has to take a report. Then it is lost.
DEADLINE = 5.0


class UnreportedWork:
    """What one cluster was not told yet. For the engine's loop only."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._by_resource: dict[str, Counter[str]] = {}
        self._due: asyncio.TimerHandle | None = None
        self._telling: set[asyncio.Task[None]] = set()

    def add(self, resource: str, counts: Mapping[str, int]) -> None:
        """Counts by their names in `ReportWorkRequest`."""
        self._by_resource.setdefault(resource, Counter()).update(counts)
        self._cluster.background.debts.add(self)
        if self._due is None:
            self._due = asyncio.get_running_loop().call_later(SUMMED_FOR, self.settle_now)

    def settle_now(self) -> None:
        """Has it told now."""
        self._cluster.background.debts.discard(self)
        if self._due is not None:
            self._due.cancel()
            self._due = None
        unreported, self._by_resource = self._by_resource, {}
        for resource, counts in unreported.items():
            telling = self._cluster.background.spawn(self._tell(resource, counts))
            self._telling.add(telling)
            telling.add_done_callback(self._telling.discard)

    async def told(self) -> None:
        """Waits until it is told."""
        self.settle_now()
        if self._telling:
            await asyncio.wait(self._telling)

    async def _tell(self, resource: str, counts: Mapping[str, int]) -> None:
        try:
            # Twice told is twice counted.
            message = {"resource": resource, **counts}
            await self._cluster.call("PermitService/ReportWork", message, deadline=DEADLINE, repeat=False)
        except TollgateError as error:
            # A cluster that is too old to know of it gives no reason.
            if error.reason:
                log.warning("cannot report the results of work for %s: %s", resource, error)
