"""The commands, HTTP routes and views of the dashboard that `sizes.py` times, in the order in which they run."""

import json
import re
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass, replace
from enum import Enum, auto
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import quote

from harness import PATIENCE_S, InvalidRun, eventually
from meter import PROBED, PROBED_DEFINITION, Meter, receive, send
from populations import Population, Rate, Request

BATCH_PATH = "/tollgate.v1.PermitService/AcquirePermits"
BATCH_MAX = 1_000

# The last pause lasts until it has reached all instances, so that their requests are due at the same moment.
LAST_PAUSE = "3s"


class Kind(Enum):
    SET_UP = auto()
    """Later operations need it, so it always runs."""
    READ = auto()
    """It can be repeated."""
    ONCE = auto()


@dataclass(frozen=True)
class Operation:
    name: str
    kind: Kind
    run: Callable[[], object]


class Operations:
    """The operations on one population in one cluster."""

    def __init__(self, meter: Meter, population: Population, size: int) -> None:
        self.meter, self.population, self.size = meter, population, size
        self.focus, self.instance = population.focus, population.instance
        self.path = f"/v1/resources/{quote(self.focus, safe='')}"
        self.backup = meter.cluster.directory / "backup"
        self._batches: list[HTTPConnection] = []

    def __iter__(self) -> Iterator[Operation]:
        names = [self.focus, *self.population.other_names(self.size)]
        everything = self._write("all", PROBED_DEFINITION + "".join(self.population.toml(name, Rate()) for name in names))
        yield self._command("resource apply: create all", Kind.SET_UP, "resource", "apply", "-f", everything)
        yield Operation("AcquirePermits: fill the cluster", Kind.SET_UP, self._fill)
        yield from self._routes()
        yield from self._views()
        yield from self._reading_commands()
        yield self._command("resource apply --prune: unchanged", Kind.ONCE, "resource", "apply", "--prune", "-f", everything)
        yield self._command("backup", Kind.ONCE, "backup", self.backup)
        yield from self._edits()
        if self.population.waits:
            yield Operation("end of a pause: grant all requests", Kind.SET_UP, self._grant_waiting)
        yield from self._permits()
        yield self._command("resource pause", Kind.ONCE, "resource", "pause", self.focus)
        yield self._command("resource resume", Kind.ONCE, "resource", "resume", self.focus)
        yield self._command("resource reset", Kind.ONCE, "resource", "reset", self.instance)
        yield self._command("resource delete", Kind.ONCE, "resource", "delete", "--force", self.focus)

    def _routes(self) -> Iterator[Operation]:
        # A node shares its overview among requests for a while, so only the first request builds it.
        yield Operation("GET /v1/overview: not cached", Kind.ONCE, partial(self._get, "/v1/overview"))
        for name in ("overview", "alerts", "resources", "history", "audit", "cluster"):
            yield Operation(f"GET /v1/{name}", Kind.READ, partial(self._get, f"/v1/{name}"))
        for view in ("", "/usage", "/why"):
            yield Operation(f"GET /v1/resources/NAME{view}", Kind.READ, partial(self._get, self.path + view))
        work = {"records": 1_000, "steps": [{"resource": self.instance}], "consumer": "planner"}
        yield Operation("POST /v1/plan", Kind.READ, partial(self.meter.request, "POST", "/v1/plan", work))
        yield Operation("GET /metrics", Kind.READ, self._metrics)
        follower = next(node for node in self.meter.cluster.nodes if node is not self.meter.leader)
        at_follower = partial(self.meter.request, "GET", "/v1/overview", address=follower.client)
        yield Operation("GET /v1/overview: at a follower", Kind.ONCE, at_follower)

    def _views(self) -> Iterator[Operation]:
        """The requests that the dashboard's scripts make for each view."""
        name, page = quote(self.focus, safe=""), "/v1/overview?page_size=200"
        of_resource = [self.path, f"{self.path}/usage", f"{self.path}/why", f"{page}&prefix={name}"]
        of_instances = [f"{page}&template={name}"] if self.population.is_template else []
        views = {
            "all resources": [page, "/v1/alerts", "/v1/cluster", "/v1/history?period=hour"],
            "a search": [f"{page}&contains=99"],
            "a resource": [*of_resource, *of_instances, f"/v1/history?period=week&name={name}"],
        }
        for view, paths in views.items():
            yield Operation(f"dashboard: {view}", Kind.READ, partial(self._get, *paths))

    def _reading_commands(self) -> Iterator[Operation]:
        for words in ("resource list", "top", "alerts", "history", "audit", "cluster status", "token list"):
            yield self._command(words, Kind.READ, *words.split())
        for words in ("resource get", "resource usage", "resource why", "history"):
            yield self._command(f"{words} NAME", Kind.READ, *words.split(), self.focus)
        yield self._command("plan", Kind.READ, "plan", "--records=1000", "--consumer=planner", "--step", self.instance)
        if self.population.is_template:
            yield self._command("resource list --instances", Kind.ONCE, "resource", "list", "--instances")
            yield self._command("top --template", Kind.ONCE, "top", "--template", self.focus)

    def _edits(self) -> Iterator[Operation]:
        larger = Rate(amount=2 * Rate().amount)
        for what, rate in (("amount", larger), ("period", replace(larger, hours=2))):
            file = self._write(what, self.population.toml(self.focus, rate))
            yield self._command(f"resource apply: another {what}", Kind.ONCE, "resource", "apply", "-f", file)
        yield Operation("PUT /v1/resources/NAME: a description", Kind.ONCE, self._describe)

    def _permits(self) -> Iterator[Operation]:
        yield self._command("acquire", Kind.READ, "acquire", self.instance, "--subject=jane")
        yield Operation("POST /v1/permits, and release", Kind.READ, self._acquire_and_release)
        feedback = {"resource": self.instance, "subject": "jane", "outcome": "ok"}
        yield Operation("POST /v1/feedback", Kind.READ, partial(self.meter.request, "POST", "/v1/feedback", feedback))
        yield self._command("results invalidate", Kind.READ, "results", "invalidate", self.instance, "--prefix=")

    def _fill(self) -> None:
        requests = self.population.requests(self.size)
        if self.population.waits:
            self.meter.command("resource", "pause", self.focus, "--for=1h")
        for first in range(0, len(requests), BATCH_MAX):
            batch = requests[first : first + BATCH_MAX]
            if self.population.waits:
                self._leave_waiting(batch)
            else:
                _expect_grants(self.meter.request("POST", BATCH_PATH, {"requests": batch}), len(batch))
        if self.population.waits and not eventually(lambda: self._waiting() == len(requests)):
            raise InvalidRun(f"{self._waiting()} of {len(requests)} requests wait")

    def _leave_waiting(self, batch: list[Request]) -> None:
        connection = self.meter.cluster.enter_context(closing(HTTPConnection(self.meter.leader.client, timeout=PATIENCE_S)))
        send(connection, "POST", BATCH_PATH, {"requests": [{**request, "maxWait": "3600s"} for request in batch]})
        self._batches.append(connection)
        # A batch has no response yet. Waiting for as many other permits keeps the fill from flooding the leader.
        self.meter.request("POST", BATCH_PATH, {"requests": [{"resource": PROBED}] * len(batch)})

    def _grant_waiting(self) -> None:
        self.meter.command("resource", "pause", self.focus, f"--for={LAST_PAUSE}", "--replace")
        _expect_grants(b"".join(receive(connection) for connection in self._batches), self.size)

    def _acquire_and_release(self) -> None:
        permit = json.loads(self.meter.request("POST", "/v1/permits", {"resource": self.instance, "subject": "jane"}))
        self.meter.request("POST", f"/v1/permits/{permit['permit_id']}/release", {"outcome": "ok"})

    def _describe(self) -> None:
        definition = json.loads(self.meter.request("GET", self.path))
        self.meter.request("PUT", self.path, {**definition, "description": "edited"})

    def _metrics(self) -> bytes:
        return self.meter.request("GET", "/metrics", address=self.meter.leader.http)

    def _waiting(self) -> int:
        return round(sum(map(float, re.findall(rb"^tollgate_waiting(?:\{.*\})? (\S+)", self._metrics(), re.MULTILINE))))

    def _get(self, *paths: str) -> None:
        for path in paths:
            self.meter.request("GET", path)

    def _command(self, name: str, kind: Kind, *arguments: object) -> Operation:
        return Operation(name, kind, partial(self.meter.command, *arguments))

    def _write(self, name: str, toml: str) -> Path:
        file = self.meter.cluster.directory / f"{name}.toml"
        file.write_text(toml)
        return file


def _expect_grants(responses: bytes, expected: int) -> None:
    if (granted := responses.count(b'"permitId"')) != expected:
        raise InvalidRun(f"{granted} of {expected} requests were granted: {responses[-300:].decode(errors='replace')}")
