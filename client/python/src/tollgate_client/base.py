"""What both clients have in common: where the cluster is, and how calls are asked for."""

from __future__ import annotations

import os
import ssl
import weakref
from collections.abc import Iterable, Mapping
from typing import Any, cast

from tollgate_client import checks
from tollgate_client.call import MAX_WAIT, TIMEOUT, Rules
from tollgate_client.clock import Seconds
from tollgate_client.engine import exit, thread
from tollgate_client.engine.cluster import Cluster
from tollgate_client.engine.config import Config
from tollgate_client.engine.nodes import parse
from tollgate_client.engine.security import tls_for, token_source
from tollgate_client.engine.unreported_work import UnreportedWork
from tollgate_client.errors import invalid
from tollgate_client.request import PermitOptions, PermitRequest
from tollgate_client.retries import Retries

NODES_DEFAULT = "127.0.0.1:7600,127.0.0.1:7610,127.0.0.1:7620"
"""Those of `tollgate dev`."""

_clients: weakref.WeakSet[BaseClient] = weakref.WeakSet()


class BaseClient:
    """A client of one cluster, for all threads, event loops and forks of a program."""

    _CALL_OPTIONS: tuple[str, ...] = ("idempotent", "retries", "patience")

    def __init__(
        self,
        nodes: str | Iterable[str] | None = None,
        *,
        token: str | None = None,
        tls: ssl.SSLContext | None = None,
        deadline: Seconds = 10,
    ) -> None:
        """`nodes` are some of the cluster's, each `host:port` or `https://host:port`. Default: `TOLLGATE_NODES`, which has commas
        between them, else those of `tollgate dev`. `token` says who asks. Default: `TOLLGATE_TOKEN`, or what is in the file that
        `TOLLGATE_TOKEN_FILE` names. `tls` says whom to trust, and may have a certificate of the client's own. Default: the
        authorities in the file that `TOLLGATE_CA` names, else those of the system. With either, `host:port` means https.
        `deadline` is how long the cluster has to answer, besides the time that a request waits."""
        named = os.environ.get("TOLLGATE_NODES") or NODES_DEFAULT if nodes is None else nodes
        given = parse(named, "https" if tls or os.environ.get("TOLLGATE_CA") else "http")
        within = checks.seconds("deadline", deadline, above=0)
        self._config = Config(given, token_source(token), tls_for(given, tls), within)
        self._start_anew()
        _clients.add(self)

    def _start_anew(self) -> None:
        """In a forked child, connections and permits are the parent's."""
        self._cluster = Cluster(self._config)
        self._unreported_work = UnreportedWork(self._cluster)
        exit.give_back_at_exit(self._cluster)
        weakref.finalize(self, _close_later, self._cluster).atexit = False

    async def _close(self) -> None:
        self._cluster.background.closes += 1
        await self._cluster.background.give_all_back(self._config.deadline)
        await self._cluster.close()

    def report_work(
        self,
        resource: str,
        *,
        dead_letters: int = 0,
        batch_records_done: int = 0,
        batch_records_failed: int = 0,
    ) -> None:
        """Reports work outcomes to the cluster, for alerts: tasks that failed permanently, and records that were sent in
        batches. Pipelines and batches report automatically: use this for your own queues. It returns at once and reports in
        the background, except in a forked process: that may end at any moment, so there it waits for the report."""
        counts = {
            "dead_letters": dead_letters,
            "batch_records_done": batch_records_done,
            "batch_records_failed": batch_records_failed,
        }
        for field, count in counts.items():
            checks.count(field, count, 0)
        if not any(counts.values()):
            return
        thread.post(lambda: self._unreported_work.add(resource, counts))
        if exit.is_forked() and not thread.has_loop():
            thread.entrust(self._unreported_work.told(), exit.PATIENCE)

    def _request(self, resource: str, options: PermitOptions, **more: Any) -> PermitRequest:
        if unknown := options.keys() - _OPTIONS:
            known = ", ".join(PermitOptions.__annotations__)
            cure = "give the timeout to the HTTP library" if "timeout" in unknown else f"a permit has {known}"
            raise TypeError(f"there is no option {min(unknown)!r} here: {cure}")
        return PermitRequest(resource, **{**options, **more})

    def _check_call(self, resource: str, options: Mapping[str, Any]) -> None:
        """Refuses wrong options of calls that are made later."""
        how = {name: value for name, value in options.items() if name in self._CALL_OPTIONS}
        rules(**{"idempotent": False, "retries": None, "patience": 0, **how})
        self._call_request(resource, cast(PermitOptions, {name: value for name, value in options.items() if name not in how}))

    def _call_request(self, resource: str, options: PermitOptions, **more: Any) -> PermitRequest:
        if "request_id" in options:
            raise invalid("request_id", "must not be set: each try is a request of its own")
        return self._request(resource, {"max_wait": MAX_WAIT, **options}, **more)


_OPTIONS = frozenset(PermitRequest.__annotations__)


def rules(idempotent: bool, retries: Retries | int | None, patience: Seconds, timeout: Seconds | None = TIMEOUT) -> Rules:
    """How a call is made, as its caller says."""
    if retries is None:
        retries = Retries()
    elif not isinstance(retries, Retries):
        retries = Retries(tries=checks.count("retries", retries, 0) + 1)
    bound = None if timeout is None else checks.seconds("timeout", timeout, above=0)
    return Rules(idempotent, retries, bound, checks.seconds("patience", patience, endless=True))


def _close_later(cluster: Cluster) -> None:
    """The garbage collector may call this while the engine is being started. Until that runs, there are no connections."""
    if cluster.pid == os.getpid() and thread.is_running():
        thread.start(cluster.close())


def _forked() -> None:
    for client in list(_clients):
        client._start_anew()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forked)
