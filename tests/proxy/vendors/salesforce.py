"""Salesforce's Developer Edition: five calls at a time. It counts every call as a long one."""

import asyncio

from aiohttp import web
from aiohttp.typedefs import Handler

from .vendor import FILE, Vendor

ACCOUNTS = 450
PAGE = 200
SLOTS = 5


class Salesforce(Vendor):
    def __init__(self) -> None:
        super().__init__()
        self.running = self.calls = 0

    def routes(self) -> list[web.RouteDef]:
        data = "/services/data/{version}"
        return [
            web.get(data + "/query/", self.query),
            web.get(data + "/query/01g-{first}", self.query),
            web.post(data + "/composite", self.composite),
            web.get(data + "/sobjects/Attachment/{id}/Body", self.attachment),
            web.post(data + "/jobs/ingest", self.job),
            web.route("*", data + "/jobs/ingest/750", self.job),
            web.put(data + "/jobs/ingest/750/batches", self.batch),
        ]

    async def limit(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        if self.running == SLOTS:
            error = {"errorCode": "REQUEST_LIMIT_EXCEEDED", "message": "ConcurrentPerOrgLongTxn Limit exceeded."}
            return self.refuse(request, [error], status=403)
        self.running += 1
        self.calls += 1
        try:
            await asyncio.sleep(0.05)
            response = await handler(request)
        finally:
            self.running -= 1
        response.headers["Sforce-Limit-Info"] = f"api-usage={self.calls}/15000"
        return response

    async def query(self, request: web.Request) -> web.Response:
        if not request.query.get("q", "SELECT").startswith("SELECT"):
            return web.json_response([{"errorCode": "MALFORMED_QUERY", "message": "unexpected token"}], status=400)
        first = int(request.match_info.get("first", 0))
        end = min(first + PAGE, ACCOUNTS)
        page = {"totalSize": ACCOUNTS, "done": end == ACCOUNTS, "records": [{"Id": str(at)} for at in range(first, end)]}
        if end < ACCOUNTS:
            page["nextRecordsUrl"] = f"/services/data/{request.match_info['version']}/query/01g-{end}"
        return web.json_response(page)

    async def composite(self, request: web.Request) -> web.Response:
        parts = (await request.json())["compositeRequest"]
        return web.json_response({"compositeResponse": [{"referenceId": part["referenceId"]} for part in parts]})

    async def attachment(self, _: web.Request) -> web.Response:
        return web.Response(body=FILE)

    async def job(self, request: web.Request) -> web.Response:
        state = {"POST": "Open", "PATCH": "UploadComplete", "GET": "JobComplete"}[request.method]
        records = self.uploads[-1].count(b"\n") - 1 if self.uploads else 0
        return web.json_response({"id": "750", "state": state, "numberRecordsFailed": 0, "numberRecordsProcessed": records})

    async def batch(self, request: web.Request) -> web.Response:
        self.uploads.append(await request.read())
        return web.Response(status=201)
