"""The program of the README, in 30 threads, while one leader after the other is killed."""

import threading
import time

import httpx
import pytest
from cluster import Cluster
from vendor import Vendor

import tollgate_client as tollgate

WORKERS, CALLS, SLOTS, KILLS = 30, 12, 25, 3


@pytest.fixture
def cluster(tmp_path):
    """These nodes have the default election timeout, so they elect a leader before the killed node is back."""
    with Cluster(tmp_path) as cluster:
        yield cluster


def test_calls_continue_when_leaders_are_killed(cluster):
    resource = cluster.define("salesforce/acme", slots=SLOTS)
    client = tollgate.Client(cluster.addresses)
    failed = []

    def work(worker):
        for call in range(CALLS):
            try:
                with client.permit(resource, max_wait=60) as permit:
                    permit.answered(http.post(f"{vendor.url}/{worker}/{call}"))
            except Exception as error:
                failed.append(error)

    with Vendor(SLOTS, takes=0.3) as vendor, httpx.Client(timeout=60) as http:
        workers = [threading.Thread(target=work, args=(worker,)) for worker in range(WORKERS)]
        for worker in workers:
            worker.start()
        for kill in range(KILLS):
            cluster.wait_for(lambda kill=kill: sum(vendor.served.values()) > (kill + 1) * WORKERS * CALLS / (KILLS + 2))
            killed = cluster.kill_leader()
            time.sleep(1)
            killed.start()
        for worker in workers:
            worker.join()
        print(f"{sum(vendor.served.values())} calls, {vendor.highest} at a time, {KILLS} leaders killed")
        assert not failed
        assert vendor.refused == 0
        assert vendor.highest <= SLOTS
        assert vendor.served == {f"/{worker}/{call}": 1 for worker in range(WORKERS) for call in range(CALLS)}
    cluster.wait_for(lambda: not cluster.held(resource))
    client.close()
