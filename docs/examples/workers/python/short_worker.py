"""Calls a vendor under a permit. gRPC chooses the node and retries. The lease is never renewed, so the call must end within it.

Usage, beside the directory proto: short_worker.py RESOURCE URL [OPERATION]. VENDOR_TOKEN is sent to the vendor.
"""

import asyncio
import os
import re
import sys
import uuid
from pathlib import Path
from time import monotonic

import grpc
import httpx
from tollgate.v1 import permit_pb2 as pb
from tollgate.v1.permit_pb2_grpc import PermitServiceStub

NODES = os.environ.get("TOLLGATE_NODES", "127.0.0.1:7600,127.0.0.1:7610,127.0.0.1:7620")
OPTIONS = [
    ("grpc.service_config", Path("proto/service_config.json").read_text()),
    ("grpc.default_authority", "tollgate"),
    ("grpc.enable_http_proxy", 0),
    ("grpc.max_reconnect_backoff_ms", 1_000),
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.http2.ping_timeout_ms", 5_000),
    ("grpc.http2.max_pings_without_data", 0),
]


async def call(stub: PermitServiceStub, vendor: httpx.AsyncClient, request: httpx.Request, **labels: str) -> httpx.Response:
    """Returns the vendor's response. The labels are `resource`, and any of `operation`, `endpoint`, `consumer` and `subject`."""
    permit, seconds_left = await acquire(stub, request, labels)
    if not labels.get("operation") and not labels.get("endpoint"):
        labels["endpoint"] = endpoint(request)  # Only for ReportFeedback, which has no path.
    report = pb.ReleasePermitRequest(outcome=pb.OUTCOME_UNKNOWN, unanswered=True)
    try:
        response = await asyncio.wait_for(vendor.send(request), seconds_left)
        headers = {name: value for name, value in response.headers.items() if name != "set-cookie"}
        body = response.content if response.is_error and len(response.content) <= 8192 else b""
        report = pb.ReleasePermitRequest(feedback={"status": response.status_code, "headers": headers, "body": body})
        return response
    except (httpx.ConnectError, httpx.ConnectTimeout):
        report = pb.ReleasePermitRequest(outcome=pb.OUTCOME_SERVER_ERROR)
        raise
    except (httpx.TransportError, asyncio.TimeoutError):
        report.outcome = pb.OUTCOME_TIMEOUT
        raise
    finally:
        await release(stub, permit, report, labels)


async def acquire(stub: PermitServiceStub, request: httpx.Request, labels: dict[str, str]) -> tuple[pb.GrantedPermit, float]:
    """Returns a permit, and the seconds that its call may take."""
    while True:
        ask = pb.AcquirePermitRequest(**labels, request_id=str(uuid.uuid4()), max_wait={"seconds": 30})
        ask.method, ask.path = request.method, request.url.raw_path.decode()
        sent_at = monotonic()
        answer = await stub.AcquirePermit(ask, timeout=60)
        if answer.HasField("denied"):
            raise RuntimeError(f"no permit: {answer.denied}")
        permit = answer.granted
        age = monotonic() - sent_at - permit.waited.ToNanoseconds() / 1e9
        lease = permit.lease.ToNanoseconds() / 1e9 if permit.HasField("lease") else 300
        is_late = permit.HasField("use_within") and age >= permit.use_within.ToNanoseconds() / 1e9
        if not is_late and age < lease / 2:  # A failover can use up much of the lease.
            return permit, 0.9 * lease - age  # The rest is for the release.
        await release(stub, permit, pb.ReleasePermitRequest(outcome=pb.OUTCOME_NOT_SENT), labels)


async def release(stub: PermitServiceStub, permit: pb.GrantedPermit, report: pb.ReleasePermitRequest, labels: dict[str, str]) -> None:
    """A failure must not hide the vendor's response, and the permit expires anyway."""
    report.permit_id = permit.permit_id
    try:
        try:
            await stub.ReleasePermit(report, timeout=60)
        except grpc.RpcError as error:
            if error.code() != grpc.StatusCode.FAILED_PRECONDITION:
                raise
            # PERMIT_ENDED: the cluster has forgotten the call's labels, but its result still counts.
            result = {"feedback": report.feedback} if report.HasField("feedback") else {"outcome": report.outcome}
            late = pb.ReportFeedbackRequest(**labels, **result, permit_id=permit.permit_id, key=permit.key)
            await stub.ReportFeedback(late, timeout=60)
    except grpc.RpcError as error:
        print(f"could not report the outcome: {error}", file=sys.stderr)


def endpoint(request: httpx.Request) -> str:
    """Names a call much as the node does, such as `GET /v3/contacts/*`: without ids or secrets, and within 200 bytes."""
    segments = [segment for segment in request.url.raw_path.decode().split("?")[0].split("/") if segment]
    names = [segment if re.fullmatch(r"[A-Za-z_.$:-]{1,24}|v[0-9.]{1,4}", segment) else "*" for segment in segments[:7]]
    return f"{request.method} /{'/'.join(names)}"


async def main(resource: str, url: str, operation: str = "") -> None:
    headers = {"authorization": f"Bearer {os.environ['VENDOR_TOKEN']}"}
    stub = PermitServiceStub(grpc.aio.insecure_channel(f"ipv4:{NODES}", OPTIONS))
    async with httpx.AsyncClient(headers=headers, timeout=httpx.Timeout(None, connect=10)) as vendor:
        response = await call(stub, vendor, vendor.build_request("GET", url), resource=resource, operation=operation)
        print(response.status_code)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
