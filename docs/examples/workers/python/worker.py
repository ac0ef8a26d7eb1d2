"""Calls a vendor under a permit, with generated stubs. The steps are those of docs/guides/other-languages.md.

Usage: worker.py RESOURCE URL [OPERATION]. TOLLGATE_NODES lists the nodes, and VENDOR_TOKEN is sent to the vendor.
"""

import asyncio
import os
import re
import sys
import uuid
from collections import deque
from datetime import timedelta
from time import monotonic

import grpc
import httpx
from tollgate.v1 import permit_pb2 as pb
from tollgate.v1.permit_pb2_grpc import PermitServiceStub

NODES = os.environ.get("TOLLGATE_NODES", "127.0.0.1:7600,127.0.0.1:7610,127.0.0.1:7620").split(",")
KEEPALIVE = [("grpc.keepalive_time_ms", 10_000), ("grpc.http2.ping_timeout_ms", 5_000), ("grpc.http2.max_pings_without_data", 0)]
RECONNECT = [("grpc.max_reconnect_backoff_ms", 1_000)]  # By default, the pause between connection attempts grows to 120 s.
RETRYABLE = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.RESOURCE_EXHAUSTED)
MAX_WAIT_S = 30
ATTEMPT_S = 3
PAUSE_S = 0.5
RETRY_FOR_S = 60


class Worker:
    def __init__(self, vendor):
        self.vendor = vendor
        self.nodes = deque(PermitServiceStub(grpc.aio.insecure_channel(node, KEEPALIVE + RECONNECT)) for node in NODES)

    async def call(self, resource, request, **labels):
        """Returns the vendor's response to one request. The labels are any of `operation`, `endpoint`, `consumer` and `subject`."""
        permit, granted_at = await self.acquire(resource, request, labels)
        if not labels.get("operation") and not labels.get("endpoint"):
            labels["endpoint"] = endpoint(request)  # Only for ReportFeedback, which has no path.
        call = asyncio.create_task(self.vendor.send(request))
        report = {"outcome": pb.OUTCOME_UNKNOWN}
        try:
            if permit.HasField("lease"):
                await self.renew_during(call, permit, granted_at)
            response = await call
            report = {"feedback": feedback(response)}
            return response
        except httpx.TransportError as error:
            is_unreached = isinstance(error, httpx.ConnectError | httpx.ConnectTimeout)
            report = {"outcome": pb.OUTCOME_SERVER_ERROR if is_unreached else pb.OUTCOME_TIMEOUT}
            raise
        finally:
            call.cancel()  # The call must stop before its slot is free.
            await asyncio.wait([call])
            if permit.HasField("lease") and report.get("outcome") in (pb.OUTCOME_TIMEOUT, pb.OUTCOME_UNKNOWN):
                await self.abandon(permit, labels, report["outcome"])
            else:
                await self.release(permit, labels, **report)

    async def acquire(self, resource, request, labels):
        """Steps 1 and 2: returns a permit that can still be used, and the time of its grant."""
        while True:
            sent_at = monotonic()
            ask = pb.AcquirePermitRequest(resource=resource, request_id=str(uuid.uuid4()), max_wait={"seconds": MAX_WAIT_S}, **labels)
            ask.method, ask.path = request.method, request.url.raw_path.decode()

            def attempt(node, timeout):
                ask.attempt += 1
                if ask.attempt > 1:
                    ask.waited_for.FromTimedelta(timedelta(seconds=monotonic() - sent_at))
                return node.AcquirePermit(ask, timeout=MAX_WAIT_S + timeout)

            try:
                answer = await self.retry(attempt, sent_at + RETRY_FOR_S)
            except asyncio.CancelledError:
                await self.give_back(ask, labels)
                raise
            if answer.HasField("denied"):
                raise RuntimeError(f"no permit: {answer.denied}")
            permit = answer.granted
            granted_at = sent_at + seconds(permit.waited)
            age = monotonic() - granted_at
            if all(age < seconds(getattr(permit, name)) for name in ("use_within", "lease") if permit.HasField(name)):
                return permit, granted_at
            await self.release(permit, labels, outcome=pb.OUTCOME_NOT_SENT)

    async def give_back(self, ask, labels):
        """Releases the permit that a cancelled request may have been granted. A failure must not hide the cancellation."""
        ask.ClearField("max_wait")
        ask.ClearField("waited_for")

        def attempt(node, timeout):
            ask.attempt += 1
            return node.AcquirePermit(ask, timeout=timeout)

        try:
            for pause in (0, 1):  # The first check may overtake the cancelled request.
                await asyncio.sleep(pause)
                answer = await self.retry(attempt, monotonic() + RETRY_FOR_S)
                if answer.HasField("granted"):
                    await self.release(answer.granted, labels, outcome=pb.OUTCOME_NOT_SENT)
                if answer.granted.replayed:
                    return
        except grpc.RpcError as error:
            print(f"could not check whether a cancelled request was granted: {error}", file=sys.stderr)

    async def renew_during(self, call, permit, leased_at):
        """Step 3: returns when the call has ended, and raises an error if the lease is lost first."""
        renewal = pb.RenewPermitRequest(permit_id=permit.permit_id)
        lease = seconds(permit.lease)
        while True:
            await asyncio.wait([call], timeout=leased_at + lease / 3 - monotonic())
            if call.done():
                return
            sent_at = monotonic()
            try:
                renewed = await self.retry(lambda node, timeout: node.RenewPermit(renewal, timeout=timeout), leased_at + lease)
                leased_at, lease = sent_at, seconds(renewed.lease)
            except grpc.RpcError as error:
                if not call.done():
                    raise RuntimeError("the lease is lost") from error

    async def release(self, permit, labels, unanswered=False, **report):
        """Step 4. A failure must not hide the vendor's response, and the permit expires anyway."""
        release = pb.ReleasePermitRequest(permit_id=permit.permit_id, unanswered=unanswered, **report)
        try:
            await self.retry(lambda node, timeout: node.ReleasePermit(release, timeout=timeout), monotonic() + RETRY_FOR_S)
        except grpc.RpcError as error:
            if error.code() == grpc.StatusCode.FAILED_PRECONDITION:  # PERMIT_ENDED, as after a slow call.
                await self.report(permit, labels, **report)
            else:
                print(f"could not release the permit: {error}", file=sys.stderr)

    async def abandon(self, permit, labels, outcome):
        """Step 4 if the vendor may still be working: the cluster keeps the slot, or else the lease must run out."""
        if permit.rules >= 5:
            await self.release(permit, labels, outcome=outcome, unanswered=True)
        else:
            await self.report(permit, labels, outcome=outcome)

    async def report(self, permit, labels, **result):
        """Step 5: reports a result without a release. It repeats the labels, which the cluster may have forgotten."""
        report = pb.ReportFeedbackRequest(resource=permit.resource, permit_id=permit.permit_id, key=permit.key, **labels, **result)
        try:
            await self.retry(lambda node, timeout: node.ReportFeedback(report, timeout=timeout), monotonic() + RETRY_FOR_S)
        except grpc.RpcError as error:
            print(f"could not report the outcome: {error}", file=sys.stderr)

    async def retry(self, attempt, deadline):
        """Tries one node after another until the deadline. The next request starts at the node that answered."""
        while True:
            node = self.nodes[0]
            try:
                return await attempt(node, min(ATTEMPT_S, deadline - monotonic()))
            except grpc.RpcError as error:
                if error.code() not in RETRYABLE:
                    raise
                if self.nodes[0] is node:  # A concurrent request may have moved on already.
                    self.nodes.rotate(-1)
                if monotonic() + PAUSE_S >= deadline:
                    raise
            await asyncio.sleep(PAUSE_S)


def endpoint(request):
    """Names a call much as the node does, such as `GET /v3/contacts/*`: without ids or secrets, and within 200 bytes."""
    segments = [segment for segment in request.url.raw_path.decode().split("?")[0].split("/") if segment]
    names = [segment if re.fullmatch(r"[A-Za-z_.$:-]{1,24}|v[0-9.]{1,4}", segment) else "*" for segment in segments[:7]]
    return f"{request.method} /{'/'.join(names)}"


def feedback(response):
    headers = {name: value for name, value in response.headers.items() if name != "set-cookie"}
    body = response.content if response.is_error and len(response.content) <= 8192 else b""
    return pb.VendorFeedback(status=response.status_code, headers=headers, body=body)


def seconds(duration):
    return duration.ToNanoseconds() / 1e9


async def main(resource, url, operation=""):
    headers = {"authorization": f"Bearer {os.environ['VENDOR_TOKEN']}"}
    async with httpx.AsyncClient(headers=headers, timeout=300) as vendor:
        response = await Worker(vendor).call(resource, vendor.build_request("GET", url), operation=operation)
        print(response.status_code)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
