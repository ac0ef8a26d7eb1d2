"""The two stores: encryption, keys, restores, outages, and proxies that share PostgreSQL."""

import shutil
import signal
import subprocess
import time
from pathlib import Path

import pytest

from deferring import Deferring
from harness import Postgres, eventually
from rig import ROOMY, Rig
from upstream import window


def stop(proxy):
    proxy.stop()


@pytest.mark.about_the_store
def test_the_store_holds_no_path_header_body_token_or_error_in_clear(calls, request):
    token = calls.rig.token("caller", "--resource=**", "--allow=permits")
    calls.vendor.script = lambda call: call.answer(b"private-response", 400, {"x-answer": "private-answer"})
    calls.start()
    headers = {"authorization": "private-header", "idempotency_key": "private-key", "tollgate_subject": "private-subject"}
    call = calls.defer("/private-path?q=private-query", body=b"private-body", tollgate_token=token, **headers)
    assert calls.ends(call, tollgate_token=token) == ["failed"]
    if calls.store.startswith("postgres"):
        stored = request.getfixturevalue("postgres").run("pg_dump", calls.store).encode()
    else:
        stored = b"".join(file.read_bytes() for file in calls.rig.directory.glob("calls.db*"))
    assert calls.rig.resource.encode() in stored
    for secret in b"private", token.encode():
        assert secret not in stored
        assert secret.hex().encode() not in stored


@pytest.mark.about_the_store
def test_a_store_opens_only_with_its_key_in_any_encoding(calls):
    proxy = calls.start()
    call = calls.defer()
    assert calls.ends(call) == ["succeeded"]
    stop(proxy)
    key = calls.key.read_text().strip()
    for wrong, message in (key + "!", "encrypted with another key"), ("short", "at least 32"):
        calls.key.write_text(wrong)
        with pytest.raises(AssertionError, match=message):
            calls.start()
    calls.key.write_text(key + "\r\n", "utf-16")
    calls.start()
    assert calls.ends(call) == ["succeeded"]


def test_an_sqlite_store_has_one_proxy_and_never_gets_a_second_key(rig):
    file = rig.directory / "new" / "calls.db"
    proxy = rig.start(ROOMY, "", f"--store={file}")
    assert {path.stat().st_mode & 0o077 for path in file.parent.iterdir()} == {0}
    with pytest.raises(AssertionError, match="another proxy uses this file"):
        rig.start(ROOMY, "", f"--store={file}")
    stop(proxy)
    Path(f"{file}.key").unlink()
    with pytest.raises(AssertionError, match=r"calls\.db\.key: No such file"):
        rig.start(ROOMY, "", f"--store={file}")


def copy_before_sending(calls, copy):
    """Stores a call, lets `copy` copy the store, and then sends the call. Returns its id."""
    calls.start()
    calls.rig.cluster.command("resource", "pause", calls.rig.resource)
    call = calls.defer()
    stop(calls.proxy)
    copy()
    calls.rig.cluster.command("resource", "resume", calls.rig.resource)
    calls.restart()
    assert calls.ends(call) == ["succeeded"]
    # The proxy gets no chance to report anything more to the cluster.
    calls.proxy.kill()
    return call


def assert_paused_until_resumed(calls, call):
    assert calls.is_paused_by("RESTORED")
    assert eventually(lambda: "may be a copy" in calls.proxy.log.read_text())
    calls.restart()
    assert calls.ends(calls.defer("/other", tollgate_consumer="other")) == ["succeeded"]
    assert calls.state(call) == "waiting"
    assert calls.vendor.paths().count("/contacts") == 1
    assert calls.command("resume") == {"calls": 1}
    assert calls.ends(call) == ["succeeded"]


@pytest.mark.parametrize("how", ["into another directory", "over the database", "over all files", "over all files, and declared"])
def test_a_restored_sqlite_store_starts_paused(rig, how):
    own, copy = rig.directory / "own", rig.directory / "copy"
    calls = Deferring(rig, str(own / "calls.db"))
    call = copy_before_sending(calls, lambda: shutil.copytree(own, copy))
    if how == "into another directory":
        calls.store = str(copy / "calls.db")
    else:
        for suffix in "-wal", "-shm":
            (own / f"calls.db{suffix}").unlink(missing_ok=True)
        for file in copy.iterdir():
            if how != "over the database" or file.suffix != ".lock":
                shutil.copyfile(file, own / file.name)
    calls.start(ROOMY, "", *(["--store-paused"] if how.endswith("declared") else []))
    assert_paused_until_resumed(calls, call)


def test_a_restored_postgresql_dump_starts_paused(with_postgres, postgres):
    calls = with_postgres
    call = copy_before_sending(calls, lambda: postgres.run("pg_dump", "--clean", "--file=dump.sql", calls.store))
    postgres.run("psql", "--file=dump.sql", calls.store)
    calls.start()
    assert_paused_until_resumed(calls, call)


def test_a_snapshot_of_postgresqls_disk_starts_paused(rig):
    with Postgres("fsync=off", "ssl=off") as own:
        data, snapshot = own.directory / "data", own.directory / "snapshot"

        def copy(source, target):
            own.stop()
            shutil.rmtree(target, ignore_errors=True)
            subprocess.run(["cp", "-a", source, target], check=True)
            own.start()

        calls = Deferring(rig, own.new_database())
        call = copy_before_sending(calls, lambda: copy(data, snapshot))
        copy(snapshot, data)
        calls.start()
        assert_paused_until_resumed(calls, call)


def test_a_snapshot_of_a_running_proxys_disk_starts_paused(rig):
    own, snapshot = rig.directory / "own", rig.directory / "snapshot"
    calls = Deferring(rig, str(own / "calls.db"))
    calls.start()
    assert calls.ends(calls.defer("/first")) == ["succeeded"]
    rig.cluster.command("resource", "pause", rig.resource)
    call = calls.defer()
    calls.proxy.process.send_signal(signal.SIGSTOP)
    shutil.copytree(own, snapshot)
    calls.proxy.process.send_signal(signal.SIGCONT)
    rig.cluster.command("resource", "resume", rig.resource)
    assert calls.ends(call) == ["succeeded"]
    stop(calls.proxy)
    shutil.copytree(snapshot, own, dirs_exist_ok=True)
    calls.start()
    assert_paused_until_resumed(calls, call)


def test_a_copy_that_is_used_elsewhere_does_not_pause_the_original(rig):
    own, copy = rig.directory / "own", rig.directory / "copy"
    calls = Deferring(rig, str(own / "calls.db"))
    stop(calls.start())
    shutil.copytree(own, copy)
    calls.store = str(copy / "calls.db")
    calls.start()
    assert calls.ends(*[calls.defer() for _ in range(5)]) == ["succeeded"] * 5
    stop(calls.proxy)
    calls.store = str(own / "calls.db")
    calls.start()
    assert calls.ends(calls.defer()) == ["succeeded"]
    assert "may be a copy" not in calls.proxy.log.read_text()


def test_a_second_proxy_takes_over_the_backlog_of_a_frozen_proxy(with_postgres):
    """The frozen proxy's late result is still recorded."""
    calls = with_postgres
    calls.rig.hold_answers()
    frozen = calls.start()
    unsafe, safe = calls.defer("/unsafe"), calls.defer("/safe", "PUT")
    assert calls.rig.has_calls(2)
    calls.start()
    behind = calls.defer("/unsafe", body=b"later")
    assert calls.state(unsafe) == "sending"

    frozen.process.send_signal(signal.SIGSTOP)
    calls.vendor.gate.set()
    assert calls.ends(unsafe, safe, behind) == ["unknown", "succeeded", "succeeded"]
    frozen.process.send_signal(signal.SIGCONT)
    assert eventually(lambda: calls.state(unsafe) == "succeeded")
    assert sorted(calls.vendor.paths()) == ["/safe", "/safe", "/unsafe", "/unsafe"]


def test_an_outage_of_postgresql_loses_no_result_and_stops_no_direct_call(rig, postgres):
    with Postgres("fsync=off", "ssl=off") as own:
        own.run("psql", own.url(), "--command=CREATE ROLE plain LOGIN", "--command=CREATE DATABASE calls OWNER plain")
        calls = Deferring(rig, own.url("calls").replace("tollgate@", "plain@"))
        rig.hold_answers()
        proxy = calls.start()
        ids = [calls.defer(), calls.defer()]
        assert rig.has_calls(1)
        own.crash()
        rig.vendor.gate.set()
        refused = calls.submit("/refused")
        assert (refused.status, refused.headers["tollgate-error"]) == (503, "STORE_UNAVAILABLE")
        assert proxy.watch("/healthz").status == 503
        assert b"tollgate_proxy_store_up 0" in proxy.watch("/metrics").body
        assert calls.start().call("/direct").status == 200

        own.start()
        assert calls.ends(*ids) == ["succeeded"] * 2
        assert rig.vendor.paths() == ["/contacts", "/direct", "/contacts"]


def test_an_outage_of_postgresql_is_blamed_on_the_store_and_only_while_it_lasts(rig: Rig, postgres: Postgres) -> None:
    with Postgres("fsync=off", "ssl=off") as own:
        calls = Deferring(rig, own.new_database())
        proxy = calls.start()
        assert calls.ends(calls.defer()) == ["succeeded"]
        own.crash()
        assert {calls.submit().status for _ in range(12)} == {503}
        assert b"the store of deferred calls" in proxy.watch("/healthz").body

        # No call follows that could show the recovery, and the refusals are still those of the last minute.
        own.start()
        assert eventually(lambda: "works again" in proxy.log.read_text())
        assert eventually(lambda: proxy.watch("/healthz").status == 200, 30)


def test_a_call_that_gets_its_permit_in_an_outage_of_postgresql_does_not_blame_the_cluster(rig: Rig, postgres: Postgres) -> None:
    with Postgres("fsync=off", "ssl=off") as own:
        calls = Deferring(rig, own.new_database())
        proxy = calls.start(window("calls", 1, "2s"))
        for n in range(30):
            calls.defer(f"/{n}")
        own.crash()
        assert eventually(lambda: "the store has failed" in proxy.log.read_text())
        time.sleep(8)  # The next call gets its permit, and gives up waiting for the store.
        rig.cluster.command("resource", "pause", rig.resource, "--for", "10s")
        own.start()
        assert eventually(lambda: "works again" in proxy.log.read_text())
        assert eventually(lambda: proxy.watch("/healthz").status == 200)
        assert "the cluster has not yet confirmed" not in proxy.log.read_text()


def test_lost_connections_to_postgresql_repeat_no_write(with_postgres, postgres):
    calls = with_postgres
    calls.start()
    calls.rig.cluster.command("resource", "pause", calls.rig.resource)
    ids = [calls.defer(f"/{n}") for n in range(200)]
    # The vendor answers calls side by side, so one psql must not end another.
    others = "pg_stat_activity WHERE datname = current_database() AND application_name <> 'psql'"
    disconnect = f"SELECT pg_terminate_backend(pid) FROM {others}"

    def script(call):
        if int(call.path[1:]) % 40 == 10:
            postgres.run("psql", calls.store, f"--command={disconnect}")
        call.answer()

    calls.vendor.script = script
    calls.rig.cluster.command("resource", "resume", calls.rig.resource)
    assert set(calls.ends(*ids)) == {"succeeded"}
    assert sorted(calls.vendor.paths()) == sorted(f"/{n}" for n in range(200))
