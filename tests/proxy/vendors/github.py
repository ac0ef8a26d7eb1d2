"""GitHub, with a limit on searches that is short enough for a test."""

import base64

from aiohttp import web
from aiohttp.typedefs import Handler

from .vendor import TOKEN, Vendor
from .window import Window

ISSUES = 7
SEARCHES_PER_SECOND = 3


class GitHub(Vendor):
    credential = f"token {TOKEN}"

    def __init__(self) -> None:
        super().__init__()
        self.searches = Window(SEARCHES_PER_SECOND, 1)

    def routes(self) -> list[web.RouteDef]:
        return [
            web.get("/repos/acme/site/issues", self.issues),
            web.get("/repositories/1/issues", self.issues),
            web.get("/repos/acme/renamed/issues", self.moved),
            web.post("/repos/acme/site/issues", self.create),
            web.put("/repos/acme/site/contents/{path}", self.contents),
            web.get("/repos/acme/site/tarball/main", self.tarball),
            web.get("/search/issues", self.search),
            web.post("/graphql", self.graphql),
        ]

    async def limit(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.path.startswith("/search/") and not self.searches.admit(request):
            return self.refuse(request, {"message": "API rate limit exceeded"}, status=403)
        return await handler(request)

    async def issues(self, request: web.Request) -> web.Response:
        page, size = int(request.query.get("page", 1)), int(request.query.get("per_page", 30))
        last = -(-ISSUES // size)
        pages = {"next": page + 1, "last": last} if page < last else {"first": 1}
        links = [f'<{self.origin}/repositories/1/issues?per_page={size}&page={to}>; rel="{name}"' for name, to in pages.items()]
        issues = [{"number": number} for number in range(ISSUES)][(page - 1) * size : page * size]
        return web.json_response(issues, headers={"link": ", ".join(links)})

    async def moved(self, _: web.Request) -> web.Response:
        return web.Response(status=301, headers={"location": f"{self.origin}/repositories/1/issues"})

    async def tarball(self, _: web.Request) -> web.Response:
        return web.Response(status=302, headers={"location": f"{self.file_origin}/acme/site.tar.gz"})

    async def create(self, request: web.Request) -> web.Response:
        if not (await request.json())["title"]:
            return web.json_response({"message": "Validation Failed", "errors": [{"field": "title"}]}, status=422)
        return web.json_response({"number": ISSUES}, status=201)

    async def contents(self, request: web.Request) -> web.Response:
        self.uploads.append(base64.b64decode((await request.json())["content"]))
        return web.json_response({"content": {"path": request.match_info["path"]}}, status=201)

    async def search(self, request: web.Request) -> web.Response:
        return web.json_response({"total_count": 1, "items": [{"title": request.query["q"]}]})

    async def graphql(self, _: web.Request) -> web.Response:
        return web.json_response({"data": {"viewer": {"login": "octocat"}}})
