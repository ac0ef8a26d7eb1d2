"""Permits to call rate-limited APIs, from a Tollgate cluster.

import tollgate_client as tollgate

client = tollgate.Client()
with client.permit("salesforce/acme", max_wait=30) as permit:
    permit.answered(requests.post(url, json=contact))
"""

from tollgate_client.answer import Answer
from tollgate_client.async_client import AsyncClient
from tollgate_client.client import Client
from tollgate_client.engine.grant import Understood
from tollgate_client.errors import (
    CallScope,
    CameTooLate,
    Conflict,
    Denied,
    InvalidRequest,
    LeaseLost,
    Limited,
    MadeBefore,
    NotFound,
    OutcomeUnknown,
    Refused,
    Stopped,
    TollgateError,
    Unavailable,
    Violation,
)
from tollgate_client.permit import AsyncPermit, Permit
from tollgate_client.pipeline import AsyncPipeline, Pipeline
from tollgate_client.pipeline.progress import DeadLetter, Progress
from tollgate_client.request import Alternative, PermitOptions, Priority
from tollgate_client.retries import Retries
from tollgate_client.stores import Store
from tollgate_client.transport import AsyncTransport, Transport
from tollgate_client.waterfall import Match, Provider

__all__ = [
    "Alternative",
    "Answer",
    "AsyncClient",
    "AsyncPermit",
    "AsyncPipeline",
    "AsyncTransport",
    "CallScope",
    "CameTooLate",
    "Client",
    "Conflict",
    "DeadLetter",
    "Denied",
    "InvalidRequest",
    "LeaseLost",
    "Limited",
    "MadeBefore",
    "Match",
    "NotFound",
    "OutcomeUnknown",
    "Permit",
    "PermitOptions",
    "Pipeline",
    "Priority",
    "Progress",
    "Provider",
    "Refused",
    "Retries",
    "Stopped",
    "Store",
    "TollgateError",
    "Transport",
    "Unavailable",
    "Understood",
    "Violation",
]
