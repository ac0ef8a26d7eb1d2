"""One cluster for the tests of all SDKs."""

import os
from collections.abc import Iterator

import pytest

from processes import Cluster

pytest.register_assert_rewrite("upstream")

# Every call of these tests stays on this machine.
os.environ["NO_PROXY"] = os.environ["no_proxy"] = "127.0.0.1"


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("cluster")) as nodes:
        yield nodes
