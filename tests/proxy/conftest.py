"""Each test process has one cluster and one PostgreSQL server for all of its tests."""

import gc
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

pytest.register_assert_rewrite("upstream", "rig", "deferring", "customers", "importing")

from deferring import Deferring  # noqa: E402
from harness import Postgres, free_ports, postgres_programs  # noqa: E402
from harness.skips import pytest_terminal_summary  # noqa: E402, F401
from importing import Importer  # noqa: E402
from processes import Cluster  # noqa: E402
from rig import Rig  # noqa: E402

# Every call of these tests stays on this machine.
os.environ["NO_PROXY"] = os.environ["no_proxy"] = "127.0.0.1"

# With the default threshold, garbage collection takes a third of the time for importing the SDKs.
gc.set_threshold(50_000)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if not os.environ.get("TOLLGATE_TEST_ALL"):
        config.hook.pytest_deselected(items=[item for item in items if not is_in_every_run(item)])
        items[:] = filter(is_in_every_run, items)


def is_in_every_run(item: pytest.Item) -> bool:
    """pytest.ini describes the markers."""
    markers = {marker.name for marker in item.iter_markers()}
    if "share_of_a_rate" in markers:
        return False
    return "second_store" not in markers or "about_the_store" in markers


@pytest.fixture(autouse=True)
def short_collections() -> None:
    """Looking through the SDKs for garbage takes seconds on a busy machine, and the proxy closes a new connection after five."""
    gc.freeze()


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """One node, because replication is invisible to a proxy. The tests of failover and of the screens start three."""
    with Cluster(tmp_path_factory.mktemp("cluster"), free_ports(nodes=1)).with_slow_heartbeats() as cluster:
        yield cluster


@pytest.fixture
def rig(cluster: Cluster, tmp_path: Path) -> Iterator[Rig]:
    with Rig(cluster, tmp_path) as parts:
        yield parts


@pytest.fixture(scope="session")
def postgres() -> Iterator[Postgres]:
    if not postgres_programs():
        pytest.skip("PostgreSQL is not installed")
    # No test cuts the machine's power, so the server need not wait for the disk.
    with Postgres("fsync=off") as server:
        yield server


@pytest.fixture
def with_sqlite(rig: Rig) -> Deferring:
    return Deferring(rig, str(rig.directory / "calls.db"))


@pytest.fixture
def with_postgres(rig: Rig, postgres: Postgres) -> Deferring:
    return Deferring(rig, postgres.new_database())


@pytest.fixture(params=["sqlite", pytest.param("postgres", marks=pytest.mark.second_store)])
def calls(request: pytest.FixtureRequest) -> Deferring:
    """Runs a test with SQLite. With the marker `about_the_store` or TOLLGATE_TEST_ALL=1, it also runs with PostgreSQL."""
    deferring: Deferring = request.getfixturevalue(f"with_{request.param}")
    return deferring


@pytest.fixture
def importer(with_sqlite: Deferring) -> Importer:
    return Importer(with_sqlite)
