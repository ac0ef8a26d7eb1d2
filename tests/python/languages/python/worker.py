"""Calls a vendor under a permit, with generated stubs instead of the client. Run it beside `tollgate dev`, from the repository's root:

python3 -m venv .venv && . .venv/bin/activate
pip install --quiet grpcio-tools googleapis-common-protos requests
mkdir -p stubs && python -m grpc_tools.protoc -I proto --python_out=stubs --grpc_python_out=stubs proto/tollgate/v1/*.proto
PYTHONPATH=stubs python tests/python/languages/python/worker.py
"""

import json
import time
import uuid

import grpc
import requests
from google.protobuf.duration_pb2 import Duration
from google.rpc import error_details_pb2, status_pb2
from tollgate.v1 import permit_pb2 as pb
from tollgate.v1 import permit_pb2_grpc

NODES = "ipv4:127.0.0.1:7600,127.0.0.1:7610,127.0.0.1:7620"
RETRIES = {
    "methodConfig": [
        {
            "name": [{"service": "tollgate.v1.PermitService"}],
            "retryPolicy": {
                "maxAttempts": 5,
                "initialBackoff": "0.1s",
                "maxBackoff": "1s",
                "backoffMultiplier": 2,
                "retryableStatusCodes": ["UNAVAILABLE"],
            },
        }
    ]
}
# With a list of addresses, grpcio needs an authority. If http_proxy is set, add ("grpc.enable_http_proxy", 0).
options = [("grpc.default_authority", "tollgate"), ("grpc.service_config", json.dumps(RETRIES))]
permits = permit_pb2_grpc.PermitServiceStub(grpc.insecure_channel(NODES, options))


def acquire(**request):
    """A permit that can still be used. Waits for its turn for up to 30 s."""
    while True:
        sent = time.monotonic()
        answer = permits.AcquirePermit(
            pb.AcquirePermitRequest(request_id=str(uuid.uuid4()), max_wait=Duration(seconds=30), **request), timeout=40
        )
        if answer.HasField("denied"):
            raise TimeoutError(f"no permit within 30 s: {answer.denied}")
        permit = answer.granted
        usable_ms = permit.waited.ToMilliseconds() + permit.use_within.ToMilliseconds()
        if not permit.HasField("use_within") or (time.monotonic() - sent) * 1000 < usable_ms:
            return permit
        # Too late: it goes back, and another one is asked for.
        permits.ReleasePermit(pb.ReleasePermitRequest(permit_id=permit.permit_id, outcome=pb.OUTCOME_NOT_SENT), timeout=10)


def call(send, **request):
    """What `send` returns, which is called with a permit. Reports the vendor's response to the fleet."""
    permit = acquire(**request)
    report = {"outcome": pb.OUTCOME_UNKNOWN}  # if this program is interrupted: no fault of the vendor
    try:
        response = send()
        body = response.content if response.status_code >= 400 and len(response.content) <= 8192 else b""
        headers = {name: value for name, value in response.headers.items() if name.lower() != "set-cookie"}
        report = {"feedback": pb.VendorFeedback(status=response.status_code, headers=headers, body=body)}
        return response
    except (requests.Timeout, requests.ConnectionError):
        report = {"outcome": pb.OUTCOME_TIMEOUT}
        raise
    finally:
        permits.ReleasePermit(pb.ReleasePermitRequest(permit_id=permit.permit_id, **report), timeout=10)


def reason(error):
    """The reason of a gRPC error, which is in its status details."""
    details = dict(error.trailing_metadata())["grpc-status-details-bin"]
    info = error_details_pb2.ErrorInfo()
    status_pb2.Status.FromString(details).details[0].Unpack(info)
    return info.reason


url = "http://127.0.0.1:7602/livez"  # stands in for the vendor's
print(call(lambda: requests.get(url, timeout=20), resource="hubspot/acme", operation="search", consumer="crm-sync"))

try:
    acquire(resource="hubspot/nobody")
except grpc.RpcError as error:
    print(reason(error))
