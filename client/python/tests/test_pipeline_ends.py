"""Where a pipeline runs the program's functions, and how it ends when one of them fails."""

import asyncio
import sqlite3
import subprocess
import sys
import threading

import pytest
from fake import Fake

import tollgate_client as tollgate

pytestmark = pytest.mark.parametrize("way", ["stream"], indirect=True)


@pytest.mark.parametrize("has_dead_letters", [True, False])
def test_no_call_begins_when_the_source_has_failed(node, client, has_dead_letters):
    def rows():
        yield from range(300)
        raise OSError("the database went away")

    node._answer = lambda _, message: Fake.HANG if "maxWait" in message else None
    letters = []
    dead_letters = letters.append if has_dead_letters else None
    pipeline = tollgate.Pipeline(client, "a", print, concurrency=5, dead_letters=dead_letters, max_wait=1, patience=0, deadline=1)
    with pytest.raises(OSError, match="went away"):
        pipeline.run(rows())
    assert pipeline.progress.handed_back + pipeline.progress.dead == 300
    assert pipeline.progress.handed_back > 200
    assert len(letters) == 300 * has_dead_letters


def test_the_source_is_read_in_the_callers_thread(client):
    """Cursors of SQLite belong to a thread; and what runs in the client's own thread keeps leases from being renewed."""
    threads = set()

    def options_for(_):
        threads.add(threading.current_thread())
        return {}

    rows = sqlite3.connect(":memory:").execute("VALUES (1), (2), (3)")
    assert tollgate.Pipeline(client, "a", lambda *_: None, options_for=options_for).run(rows).done == 3
    assert threads == {threading.current_thread()}


def test_a_short_look_ahead_does_not_reduce_concurrency(client):
    together = threading.Barrier(8, timeout=60)
    assert tollgate.Pipeline(client, "a", lambda *_: together.wait(), concurrency=8, look_ahead=1).run(range(8)).done == 8


@pytest.mark.parametrize("hook", ["work", "on_done", "dead_letters"])
def test_a_pipeline_callback_may_exit_the_program(node, hook):
    program = f"""
import sys, tollgate_client as tollgate
hooks = dict(work=lambda _, task: 1 // task) | dict({hook}=lambda *_: sys.exit(3))
tollgate.Pipeline(tollgate.Client("{node.address}"), "a", **hooks).run(range(5))
"""
    assert subprocess.run([sys.executable, "-c", program], timeout=30).returncode == 3


def test_closing_the_client_ends_a_pipeline(node, client):
    node._answer = lambda _, message: Fake.HANG if "maxWait" in message else None
    threading.Thread(target=lambda: (node.wait_for(lambda: node.calls), client.close())).start()
    with pytest.raises(tollgate.Stopped, match="closed"):
        tollgate.Pipeline(client, "a", print, concurrency=1, max_wait=5, patience=0, deadline=1).run(range(3))


def test_a_pipeline_can_be_stopped_after_its_event_loop_has_ended(node):
    pipeline = tollgate.AsyncPipeline(tollgate.AsyncClient(node.address), "a", lambda *_: None)
    asyncio.run(pipeline.run(range(3)))
    pipeline.stop()
