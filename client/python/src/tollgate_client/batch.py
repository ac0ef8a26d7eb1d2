"""Many records with each call: vendors count calls, and take a hundred records with one."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Any, Generic, TypeVar

from tollgate_client import checks
from tollgate_client.base import BaseClient
from tollgate_client.errors import TollgateError
from tollgate_client.pipeline import AsyncPipeline, Pipeline
from tollgate_client.pipeline.progress import DeadLetter

R = TypeVar("R")


@dataclass(frozen=True)
class Batch(Generic[R]):
    """Records that go with one call."""

    first: int
    records: Sequence[R]


class Batches(Pipeline[Batch[R]]):
    """Sends batches, and reports their records one by one."""

    _tells_dead_letters = False


class AsyncBatches(AsyncPipeline[Batch[R]]):
    """The same for functions that are awaited."""

    _tells_dead_letters = False


class Results(Generic[R]):
    """The outcome of each record, in input order: what the vendor returned for it, or why it failed."""

    def __init__(self, client: BaseClient, resource: str, size: int) -> None:
        checks.count("size", size, 1)
        self._client = client
        self._resource = resource
        self._size = size
        self.results: list[Any] = []

    def batches(self, records: Iterable[R]) -> Iterator[Batch[R]]:
        """The records, `size` at a time."""
        source = iter(records)
        while some := list(islice(source, self._size)):
            batch = Batch(len(self.results), some)
            self.results += [None] * len(some)
            yield batch

    def done(self, batch: Batch[R], results: Sequence[Any]) -> None:
        """The vendor has answered to a batch."""
        if len(results) != len(batch.records):
            problem = f"`send` gave {len(results)} results for {len(batch.records)} records: return one for each record"
            results = [TollgateError(problem)] * len(batch.records)
        self.results[batch.first : batch.first + len(batch.records)] = results
        failed = sum(isinstance(result, BaseException) for result in results)
        self._client.report_work(self._resource, batch_records_done=len(results) - failed, batch_records_failed=failed)

    def failed(self, letter: DeadLetter[Batch[R]]) -> None:
        """A batch failed as a whole."""
        self.done(letter.task, [letter.error] * len(letter.task.records))
