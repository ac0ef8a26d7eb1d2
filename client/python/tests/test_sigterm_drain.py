"""SIGTERM lets running calls end and starts no other call. The program sees no error, and still dies of the signal."""

import contextlib
import signal
import subprocess
import sys
import time
from collections.abc import Iterator

import pytest
from bodies import Streaming
from fake import Fake

# The program would drain for an hour. It prints `draining` once the signal has stopped new calls.
START = """
import asyncio, os, sys, threading, time, httpx, tollgate_client as tollgate
from tollgate_client.engine import sigterm
sigterm.REPORT_WITHIN = 60
NODE, URL = sys.argv[1:]
client, async_client = tollgate.Client(NODE, drain=3600), tollgate.AsyncClient(NODE, drain=3600)
def say(word):
    os.write(1, word.encode() + b"\\n")
def say_when_draining():
    while not client._cluster.background.is_killed:
        time.sleep(0.01)
    say("draining")
threading.Thread(target=say_when_draining, daemon=True).start()
"""

# Each program makes two calls at once. `Transport` releases a permit from the response's body.
THREADS = """
http = httpx.Client(transport=tollgate.Transport(client, "a"), timeout=60)
def work():
    while True:
        with http.stream("GET", URL) as response:
            say("ready")
            response.read()
        say("stored")
threading.Thread(target=work).start()
work()
"""

TASKS = """
http = httpx.AsyncClient(timeout=60)
async def get(_):
    say("ready")
    return await http.get(URL)
async def work():
    while True:
        await async_client.call("a", get)
        say("stored")
async def main():
    await asyncio.gather(work(), work())
asyncio.run(main())
"""

PLAIN_PERMITS_AT_THE_END = """
with client.permit("a"), client.permit("a"):
    say("ready\\nready")
    httpx.get(URL, timeout=60)
say("stored\\nstored")
"""

NEW_CLIENT = PLAIN_PERMITS_AT_THE_END + 'tollgate.Client(NODE).call("a", lambda _: say("called"))'

# As a server does, this program starts a thread for each request that it takes. The vendor never answers.
SERVER = """
def get(_):
    say("ready")
    httpx.get(URL, timeout=None)
def serve():
    threading.Thread(target=client.call, args=["a", get]).start()
serve(), serve()
while not client._cluster.background.is_killed:
    time.sleep(0.01)
time.sleep(0.5)
while True:
    serve()
    time.sleep(0.1)
"""

LOCK = """
lock = client.permit("a")
say("ready")
time.sleep(3600)
"""

PROGRAMS = {
    "threads": START + THREADS,
    "gevent": "from gevent import monkey; monkey.patch_all()" + START + THREADS,
    "tasks": START + TASKS,
    "plain permits at the program's end": START + PLAIN_PERMITS_AT_THE_END,
    "a new client": START + NEW_CLIENT,
}


@contextlib.contextmanager
def draining(program: str) -> Iterator[tuple[subprocess.Popen[str], Fake, Streaming]]:
    with Fake() as node, Streaming() as vendor:
        node.slots = 1
        command = [sys.executable, "-c", PROGRAMS[program], node.address, vendor.url]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
            try:
                assert [process.stdout.readline() for _ in range(2)] == ["ready\n"] * 2
                process.terminate()
                assert process.stdout.readline() == "draining\n"
                yield process, node, vendor
            finally:
                process.kill()


@pytest.mark.parametrize("program", PROGRAMS)
def test_running_calls_end_and_store_their_results(program: str) -> None:
    with draining(program) as (process, node, vendor):
        vendor.go_on.set()
        assert (process.communicate(timeout=50)[0], process.returncode) == ("stored\n" * 2, -signal.SIGTERM)
        assert ([release["outcome"] for release in node.released], node.granted) == (["OUTCOME_OK"] * 2, 2)


def test_a_second_signal_right_after_the_first_does_not_end_the_drain(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(PROGRAMS, "threads", START + "sigterm.SAME_SIGNAL_WITHIN = 3600" + THREADS)
    with draining("threads") as (process, _, vendor):
        process.terminate()
        vendor.go_on.set()
        assert (process.communicate(timeout=50)[0], process.returncode) == ("stored\n" * 2, -signal.SIGTERM)


def test_a_later_signal_ends_the_program_at_once() -> None:
    with draining("threads") as (process, node, _):

        def is_dead() -> bool:
            process.terminate()
            time.sleep(0.1)
            return process.poll() is not None

        node.wait_for(is_dead)
        assert (process.returncode, node.released) == (-signal.SIGTERM, [])


def test_a_program_that_keeps_taking_work_ends_its_drain(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(PROGRAMS, "server", START + SERVER)
    with draining("server") as (process, node, _):
        assert process.wait(50) == -signal.SIGTERM
        assert [release["unanswered"] for release in node.released] == [True] * 2


def test_a_lock_does_not_delay_the_end() -> None:
    with Fake() as node:
        node.slots = 1
        with subprocess.Popen(
            [sys.executable, "-c", START + LOCK, node.address, ""], stdout=subprocess.PIPE, text=True
        ) as process:
            try:
                assert process.stdout.readline() == "ready\n"
                process.terminate()
                assert process.wait(50) == -signal.SIGTERM
            finally:
                process.kill()
