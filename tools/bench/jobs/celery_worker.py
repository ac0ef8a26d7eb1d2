"""The benchmark's task for Celery. jobs.py sets its environment."""

import os
from typing import Any

import httpx
import tollgate_client as tollgate
from celery import Celery

app: Any = Celery(broker=os.environ["REDIS_URL"])
client = tollgate.Client()
http = httpx.Client(base_url=os.environ["VENDOR"], timeout=30, trust_env=False)


def work(task: Any, name: str) -> None:
    if name.startswith("free"):
        http.get(f"/free/{name}")
        return
    http.get(f"/start/{name}")
    is_urgent = name.startswith("urgent")
    waits = os.environ["MODE"] != "no-first-wait" or is_urgent or task.request.retries > 0
    try:
        client.call(
            os.environ["NAME"],
            lambda _: http.get(f"/call/{name}"),
            job_id=None if os.environ["MODE"] == "plain" else task.request.id,
            priority="high" if is_urgent else "medium",
            max_wait=2 if waits else 0,
            retries=0,
        )
    except tollgate.TollgateError as error:
        if not error.is_temporary:
            raise
        raise task.retry(countdown=error.retry_after or 1) from None


app.task(work, name="work", bind=True, acks_late=True, max_retries=None)
