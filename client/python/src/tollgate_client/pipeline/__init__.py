"""A stream of tasks, each a call under a permit, until all are done or have failed for good."""

from __future__ import annotations

from collections.abc import AsyncIterable, Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from tollgate_client import checks
from tollgate_client.base import BaseClient, rules
from tollgate_client.clock import Seconds
from tollgate_client.engine import thread
from tollgate_client.permit import AsyncPermit, Permit
from tollgate_client.pipeline.program import InLoop, OnThreads
from tollgate_client.pipeline.progress import DeadLetter, Progress
from tollgate_client.pipeline.run import Hooks, Plan, Run
from tollgate_client.request import PermitOptions
from tollgate_client.retries import Retries
from tollgate_client.stop import Stop

if TYPE_CHECKING:
    from typing_extensions import Unpack

T = TypeVar("T")

# A day's quota that is used up is there again within it.
PATIENCE = 25 * 3_600.0

CONCURRENCY_MAX = 10_000


class _Pipeline(Generic[T]):
    _tells_dead_letters = True
    """Whether the cluster is told what fails for good."""

    def __init__(
        self,
        client: BaseClient,
        resource: str,
        work: Callable[[Any, T], Any],
        *,
        concurrency: int = 32,
        look_ahead: int = 1_000,
        options_for: Callable[[T], PermitOptions] | None = None,
        on_done: Callable[[T, Any], Any] | None = None,
        dead_letters: Callable[[DeadLetter[T]], Any] | None = None,
        idempotent: bool = False,
        retries: Retries | int | None = None,
        patience: Seconds = PATIENCE,
        timeout: Seconds | None = None,
        **options: Unpack[PermitOptions],
    ) -> None:
        """`work` makes the call of a task: it is given a permit and the task, once for each try.

        So many tasks are under way at once as `concurrency` says. `options_for` says what permit each task asks for, where
        they differ: those of a higher priority begin first, of as many as `look_ahead` says, and one place in eight is kept
        for `{"priority": "high"}`. `on_done` is given each task that is done, with what `work` returned; `dead_letters`
        each that failed for good. `patience` is how long a task goes on asking for a permit that it is denied: a vendor
        that is paused is no fault of the task's. The others are those of `Client.call`.
        """
        checks.count("concurrency", concurrency, 1, CONCURRENCY_MAX)
        checks.count("look_ahead", look_ahead, 1)
        client._call_request(resource, options)
        how = rules(idempotent, retries, patience, timeout)
        hooks = Hooks(options_for, on_done, dead_letters)
        self._plan = Plan(client, resource, work, hooks, options, how, concurrency, look_ahead, self._tells_dead_letters)
        self._progress = Progress()
        self._stop = Stop()

    @property
    def progress(self) -> Progress:
        """How far it is, from any thread at any time."""
        return self._progress

    def stop(self) -> None:
        """Takes no more tasks, and ends when the calls are done that are under way. All other tasks that were taken go to
        the dead letters, with the error `Stopped`; where there is no place for those, they are done first."""
        self._stop.set()


class Pipeline(_Pipeline[T]):
    """Drains a stream of tasks, each on a thread: `Pipeline(client, "hubspot/acme", put).run(contacts)`."""

    def run(self, tasks: Iterable[T]) -> Progress:
        """Until all are done, or have failed for good. The tasks are read in this thread. If that fails, no more calls begin:
        tasks that were read go to the dead letters, and the error is raised."""
        # One more for the user's other functions.
        threads = ThreadPoolExecutor(self._plan.concurrency + 1, "tollgate-pipeline")
        program = OnThreads(threads)
        try:
            return thread.serve(Run(self._plan, self._progress, self._stop, program, Permit).drain(iter(tasks)), program.chores)
        finally:
            threads.shutdown(wait=False, cancel_futures=True)


class AsyncPipeline(_Pipeline[T]):
    """Drains a stream of tasks, each of which is awaited: `await AsyncPipeline(client, "hubspot/acme", put).run(contacts)`."""

    async def run(self, tasks: Iterable[T] | AsyncIterable[T]) -> Progress:
        """Until all are done, or have failed for good."""
        return await Run(self._plan, self._progress, self._stop, InLoop(), AsyncPermit).drain(tasks)
