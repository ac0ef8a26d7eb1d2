import asyncio
import gc
import math
import os
import subprocess
import sys
import threading
import time

import httpx
import pytest
from fake import Error, Fake

import tollgate_client as tollgate
from tollgate_client import acquire
from tollgate_client.engine import acquire as engine_acquire
from tollgate_client.engine import grant, silence, tries
from tollgate_client.engine import single_requests as engine
from tollgate_client.engine.fault import Fault
from tollgate_client.engine.nodes import Nodes, parse


def test_a_permit_is_released_with_what_the_vendor_answered(node, client):
    with client.permit("hubspot/acme", operation="search", consumer="crm-sync", amounts={"tokens": 3}, max_wait=30) as permit:
        response = permit.answered(httpx.Response(429, headers={"Retry-After": "7", "Set-Cookie": "secret"}, text="slow down"))
    assert response.status_code == 429
    asked, released = node.of("AcquirePermit")[0], node.released[0]
    if asked.pop("waitedFor", None):  # On a busy machine, the request has already waited inside the client.
        assert asked.pop("attempt") == 1
    assert asked | {"requestId": ""} == {
        "resource": "hubspot/acme",
        "operation": "search",
        "consumer": "crm-sync",
        "amounts": {"tokens": 3},
        "maxWait": "30.000000s",
        "requestId": "",
    }
    assert released["outcome"] == "OUTCOME_THROTTLED"
    assert released["feedback"] == {"status": 429, "headers": {"retry-after": "7"}, "body": "c2xvdyBkb3du"}


def test_a_request_is_retried_with_the_same_id_if_its_response_is_lost(way):
    lost = []

    def answer(method, message):
        if method not in lost:
            lost.append(method)
            return Fake.LOSE
        return None

    with Fake(answer) as node, tollgate.Client(node.address) as client:
        with client.permit("hubspot/acme", max_wait=1):
            pass
        first, second = node.of("AcquirePermit")
        assert first["requestId"] == second["requestId"]
        assert second["attempt"] == 2
        assert float(second["waitedFor"].rstrip("s")) > 0
        assert len(node.of("ReleasePermit")) == 2
        if way == "single-requests":
            assert node.headers[1]["grpc-previous-rpc-attempts"] == "1"
        assert not node.held


def test_a_denial_names_the_limit_and_the_time_to_retry():
    denied = {"denied": {"reason": "DENIAL_REASON_LIMIT_EXHAUSTED", "limit": "burst", "retryAfter": "3s", "resource": "a"}}
    denied["denied"]["waitingAhead"] = 2
    with Fake(lambda *_: denied) as node, tollgate.Client(node.address) as client:
        with pytest.raises(tollgate.Denied) as caught:
            client.permit("a")
        error = caught.value
        assert (error.reason, error.limit, error.retry_after, error.waiting_ahead) == ("LIMIT_EXHAUSTED", "burst", 3, 2)
        assert str(error) == "no permit for 'a': limit 'burst' has no room; ask again in 3 s, or give a max_wait"


def test_a_denial_message_shows_a_long_wait_in_whole_seconds():
    assert "ask again in 1631 s" in str(tollgate.Denied.of({"reason": "DENIAL_REASON_PAUSED", "retryAfter": "1630.4s"}))


def test_a_validation_error_from_a_stream_does_not_repeat_the_field_name():
    fault = Fault.of_one_among_many({"code": 3, "field": "subject", "message": "subject: is required"})
    assert fault.violations == (("subject", "is required"),)


@pytest.mark.parametrize(
    ("told", "kind", "tries"),
    [
        (Error("INVALID_FIELD", "invalid_argument", 400, BadRequest={"fieldViolations": [{"field": "cost", "description": "x"}]}),
         tollgate.InvalidRequest, 1),
        (Error("RESOURCE_NOT_FOUND", "not_found", 404), tollgate.NotFound, 1),
        (Error("REQUEST_ID_REUSED", "already_exists", 409), tollgate.Conflict, 1),
        (Error("NO_LEADER"), tollgate.Unavailable, 3),
        (Error("OVERLOADED", "resource_exhausted", 429, RetryInfo={"retryDelay": "0.1s"}), tollgate.Unavailable, 3),
        (Error("OUTCOME_UNKNOWN"), tollgate.OutcomeUnknown, 3),
        (Error(""), tollgate.OutcomeUnknown, 3),
        (Error("UNAUTHENTICATED", "unauthenticated", 401), tollgate.TollgateError, 1),
    ],
)  # fmt: skip
def test_each_node_error_has_its_exception_type_and_number_of_tries(three_tries, told, kind, tries):
    with Fake(lambda *_: told) as node, tollgate.Client(node.address) as client:
        with pytest.raises(tollgate.TollgateError) as caught:
            client.permit("a", request_id="mine")
        assert type(caught.value) is kind
        assert len(node.of("AcquirePermit")) == tries


def test_bad_input_is_refused_before_anything_is_sent(node, client):
    for options, field in [
        ({"resource": ""}, "resource"),
        ({"resource": "a", "priority": "urgent"}, "priority"),
        ({"resource": "a", "max_wait": -1}, "max_wait"),
        ({"resource": "a", "max_wait": float("nan")}, "max_wait"),
        ({"resource": "a", "max_wait": "30s"}, "max_wait"),
        ({"resource": "a", "max_wait": None}, "max_wait"),
        ({"resource": "a", "priority": 1}, "priority"),
        ({"resource": "a", "alternatives": "b"}, "alternatives"),
    ]:
        with pytest.raises(tollgate.InvalidRequest, match=f"^{field}: "):
            client.permit(**options)
    with pytest.raises(TypeError, match="consumers"):
        client.permit("a", consumers="x")
    for nodes in ("", "localhost", "ftp://a:1", "a:1/path", "user@a:1", "a:x"):
        with pytest.raises(tollgate.InvalidRequest, match=r"^nodes: "):
            tollgate.Client(nodes)
    assert not node.calls


def test_passing_a_dict_as_a_response_raises_invalid_request(client):
    with client.permit("a") as permit, pytest.raises(tollgate.InvalidRequest, match=r"^response: "):
        permit.answered({"status": 429})


def test_a_lease_is_renewed_while_the_program_is_busy(node, client):
    node.slots, node.lease = 1, "3s"
    with client.permit("a") as permit:
        for _ in range(2):
            held_until = permit._grant.held_until
            while permit._grant.held_until == held_until:
                permit.check()
    assert len(node.of("RenewPermit")) >= 2


def test_an_unlimited_wait_continues_after_denials():
    denied = [{"denied": {"reason": "DENIAL_REASON_PAUSED", "retryAfter": "0.01s"}}]

    def answer(method, _):
        return denied.pop() if denied and method == "AcquirePermit" else None

    with Fake(answer) as node, tollgate.Client(node.address) as client:
        client.permit("a", max_wait=math.inf).release()
        assert [asked["maxWait"] for asked in node.of("AcquirePermit")] == ["3600.000000s"] * 2


def test_the_holder_is_notified_of_a_lost_lease(node, client, quick_renewals):
    node.slots = 1
    with client.permit("a") as permit:
        node.held.clear()
        node.wait_for(lambda: permit.is_lost)
        with pytest.raises(tollgate.LeaseLost):
            permit.check()


def test_a_release_is_retried_while_the_slot_is_held(monkeypatch):
    monkeypatch.setattr(grant, "SETTLE_DEADLINE", 0.1)
    back_at = time.monotonic() + 1

    def answer(method, _):
        return Error("NO_LEADER") if method == "ReleasePermit" and time.monotonic() < back_at else None

    with Fake(answer) as node, tollgate.Client(node.address) as client:
        node.slots = 1
        client.permit("a").release()
        node.wait_for(lambda: not node.held)


@pytest.mark.parametrize("max_wait", [0, 60])
@pytest.mark.parametrize("is_denied", [True, False])
def test_a_permit_granted_after_the_cancellation_check_is_released(node, monkeypatch, is_denied, max_wait):
    monkeypatch.setattr(engine_acquire, "SECOND_LOOK_AFTER", 0)
    arrives, of_question = threading.Event(), 0 if is_denied else 1

    def answer(method, message):
        attempt = message.get("attempt", 1) if method == "AcquirePermit" else 0
        if attempt == 1:
            arrives.wait()
        elif attempt > 2:
            node.wait_for(lambda: node.granted > of_question)
        return {"denied": {}} if attempt == 2 and is_denied else None

    async def give_up():
        asking = asyncio.ensure_future(tollgate.AsyncClient(node.address).acquire("a", max_wait=max_wait))
        await asyncio.to_thread(node.wait_for, lambda: node.calls)
        asking.cancel()
        with pytest.raises(asyncio.CancelledError):
            await asking

    node.slots, node._answer = 1, answer
    asyncio.run(give_up())
    node.wait_for(lambda: len(node.of("AcquirePermit")) > 1 and len(node.released) == of_question)
    arrives.set()
    node.wait_for(lambda: len(node.released) > of_question)
    assert not node.held


def test_a_dropped_permit_is_released(node, client):
    node.slots = 1
    permit = client.permit("a")
    assert node.held
    del permit
    gc.collect()
    node.wait_for(lambda: not node.held)
    assert node.released[0]["outcome"] == "OUTCOME_UNKNOWN"


def test_a_permit_that_arrives_too_late_is_released_and_replaced():
    late = []

    def answer(method, message):
        if method == "AcquirePermit" and len(late) < 2:
            late.append(message["requestId"])
            return {"granted": {"permitId": message["requestId"], "useWithin": "0s"}}
        return None

    with Fake(answer) as node, tollgate.Client(node.address) as client, client.permit("a") as permit:
        assert permit.id not in late
    not_sent = [release["permitId"] for release in node.released if release["outcome"] == "OUTCOME_NOT_SENT"]
    assert sorted(not_sent) == sorted(late)


def test_late_permits_are_replaced_while_the_request_may_wait(monkeypatch):
    monkeypatch.setattr(acquire, "LATE_PAUSE", 0.001)

    def answer(method, message):
        is_late = method == "AcquirePermit" and (message["resource"] == "always/late" or len(node.of("AcquirePermit")) <= 6)
        return {"granted": {"permitId": message["requestId"], "useWithin": "0s"}} if is_late else None

    with Fake(answer) as node, tollgate.Client(node.address) as client:
        client.permit("a", max_wait=30).release()
        assert len(node.of("AcquirePermit")) == 7
        with pytest.raises(tollgate.CameTooLate, match="define a longer one"):
            client.permit("always/late")


def warnings_of(caplog, cause):
    """Clients of earlier tests log, too."""
    return [record.message for record in caplog.records if record.levelname == "WARNING" and cause in record.message]


def test_an_unreachable_cluster_is_logged_once(monkeypatch, caplog, three_tries):
    monkeypatch.setattr(silence, "WARN_AFTER", 0)
    with tollgate.Client("127.0.0.1:9") as client:
        for _ in range(2):
            with pytest.raises(tollgate.Unavailable):
                client.permit("a")
    (warning,) = warnings_of(caplog, "127.0.0.1:9")
    assert "no node of the cluster can answer" in warning


def test_a_cluster_without_a_leader_is_logged(monkeypatch, caplog, three_tries):
    monkeypatch.setattr(silence, "WARN_AFTER", 0)
    with (
        Fake(lambda *_: Error("NO_LEADER", message="no quorum")) as node,
        tollgate.Client(node.address) as client,
        pytest.raises(tollgate.Unavailable),
    ):
        client.permit("a")
    assert len(warnings_of(caplog, "no quorum")) == 1


def test_the_client_skips_a_node_that_is_down(node):
    with tollgate.Client(["127.0.0.1:9", node.address]) as client:
        for _ in range(3):
            client.permit("a").release()
    assert len(node.of("AcquirePermit")) == 3


def test_a_forked_child_does_not_share_its_parents_permits(node, client, quick_renewals):
    node.slots = 1
    with client.permit("a") as permit:
        child = os.fork()
        if child == 0:
            status = 1
            try:
                assert permit.is_lost
                permit.release()
                with client.permit("b") as own:
                    own.check()
                status = 0
            finally:
                os._exit(status)
        assert os.waitpid(child, 0)[1] == 0
        renewals = len(node.of("RenewPermit"))
        node.wait_for(lambda: len(node.of("RenewPermit")) > renewals + 1)
        permit.check()
        assert node.held == {permit.id}
    assert [message["resource"] for message in node.of("AcquirePermit")] == ["a", "b"]
    assert len(node.released) == 2


@pytest.mark.parametrize("end", ["", "raise SystemExit", "os.kill(os.getpid(), signal.SIGINT)"])
def test_a_program_releases_its_permits_at_exit(node, end):
    node.slots = 1
    program = f"""
import os, signal, tollgate_client as tollgate
def main():
    client = tollgate.Client("{node.address}")
    return [client.permit("a") for _ in range(5)]
kept = main()
{end}
"""
    subprocess.run([sys.executable, "-c", program], stderr=subprocess.DEVNULL)
    assert len(node.of("AcquirePermit")) == 5
    assert not node.held


def test_a_waiting_request_moves_away_from_a_hung_node(node, monkeypatch):
    monkeypatch.setattr(tries, "POLL_MIN", 0.1)
    monkeypatch.setattr(tries, "TRY_TIMEOUT", 0.5)
    with Fake(lambda *_: Fake.HANG) as hanging, tollgate.Client([hanging.address, node.address]) as client:
        client.permit("a", max_wait=60).release()
        first, second = hanging.of("AcquirePermit")[0], node.of("AcquirePermit")[0]
        assert first["requestId"] == second["requestId"]
        assert float(second["waitedFor"].rstrip("s")) > 0.2


def test_requests_go_to_the_leader_until_it_fails():
    nodes = Nodes(parse(["a:1", "http://b:2", "https://c:3/"]))
    assert nodes.pick() == "http://a:1"
    nodes.named("d:4", by="https://c:3")
    assert nodes.pick() == "http://a:1", "it may not be reached from here"
    assert nodes.due(now=0) == ["https://d:4"]
    assert nodes.due(now=59) == []
    nodes.answered("https://d:4")
    assert nodes.pick() == "https://d:4"
    nodes.failed("https://d:4", now=0)
    nodes.named("d:4", by="https://c:3")
    assert nodes.pick() == "http://a:1", "whoever just failed is not believed in"
    for failed, next_one in [("http://a:1", "http://b:2"), ("http://b:2", "https://c:3"), ("https://c:3", "http://a:1")]:
        nodes.failed(failed, now=1)
        assert nodes.pick() == next_one
    assert nodes.due(now=5.5) == ["https://d:4"]
    assert nodes.due(now=5.6) == []
    nodes.answered("https://d:4")
    nodes.named("d:4", by="https://c:3")
    assert nodes.pick() == "https://d:4"


def test_the_client_trusts_an_authority_with_the_defaults_of_openssl(way, tmp_path, monkeypatch):
    make = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    node = "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE -CA ca.pem -CAkey ca.key"
    for options in ["-subj /CN=ca -keyout ca.key -out ca.pem", f"-subj /CN=node {node} -keyout node.key -out node.crt"]:
        subprocess.run(f"{make} {options}".split(), cwd=tmp_path, check=True, stderr=subprocess.DEVNULL)
    certificate = tmp_path / "node.pem"
    certificate.write_text((tmp_path / "node.key").read_text() + (tmp_path / "node.crt").read_text())
    monkeypatch.setattr(engine, "CONNECT_TIMEOUT", 30)
    monkeypatch.setenv("TOLLGATE_CA", str(tmp_path / "ca.pem"))
    with Fake(certificate=certificate) as fake:
        tollgate.Client(f"https://{fake.address}").permit("a").release()
        assert fake.headers


def test_the_client_connects_with_certificates_and_tokens(way, tmp_path, monkeypatch):
    certificate, token = tmp_path / "node.pem", tmp_path / "token"
    make = (
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=node -addext subjectAltName=IP:127.0.0.1"
    )
    subprocess.run([*make.split(), "-keyout", certificate, "-out", tmp_path / "ca.pem"], check=True, stderr=subprocess.DEVNULL)
    certificate.write_text(certificate.read_text() + (tmp_path / "ca.pem").read_text())
    with Fake(certificate=certificate) as node:
        monkeypatch.setattr(engine, "CONNECT_TIMEOUT", 30)
        with pytest.raises(tollgate.Unavailable, match="certificate verify failed"):
            tollgate.Client(f"https://{node.address}").permit("a")
        monkeypatch.setenv("TOLLGATE_CA", str(tmp_path / "ca.pem"))
        monkeypatch.setenv("TOLLGATE_NODES", f"https://{node.address}")
        monkeypatch.setenv("TOLLGATE_TOKEN_FILE", str(token))
        client = tollgate.Client()
        for secret in ("first", "second"):
            token.write_text(f"{secret}\n")
            while not node.headers or node.headers[-1]["authorization"] != f"Bearer {secret}":
                client.permit("a").release()
