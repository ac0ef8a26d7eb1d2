"""OpenAI and Anthropic. The model says how they answer: `unknown` is an error, and the stream of `broken` breaks off."""

import json
from typing import Any

from aiohttp import web
from aiohttp.typedefs import Handler

from .vendor import Vendor
from .window import Window

# The tokens of every answer. No estimate from the request would come to these.
INPUT, CACHE_WRITTEN, CACHE_READ, OUTPUT = 311, 47, 1_009, 173
CALLS_PER_SECOND = 10
FILES = 5


def event(data: dict[str, Any]) -> str:
    name = f"event: {data['type']}\n" if "type" in data else ""
    return f"{name}data: {json.dumps(data)}\n\n"


class Llm(Vendor):
    """What the two have in common."""

    def __init__(self) -> None:
        super().__init__()
        self.window = Window(CALLS_PER_SECOND, 1)

    def routes(self) -> list[web.RouteDef]:
        return [web.get("/v1/files", self.files), web.post("/v1/files", self.file)]

    async def limit(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        if not self.window.admit(request):
            return self.refuse(request, {"type": "error", "error": {"type": "rate_limit_error", "code": "rate_limit_exceeded"}})
        if request.content_type == "application/json" and request.can_read_body and (await request.json())["model"] == "unknown":
            return web.json_response(
                {"type": "error", "error": {"type": "not_found_error", "message": "no such model"}}, status=404
            )
        return await handler(request)

    async def files(self, request: web.Request) -> web.Response:
        first = next((int(request.query[name]) + 1 for name in ("after", "after_id", "page") if name in request.query), 0)
        ids = [str(number) for number in range(first, min(first + 2, FILES))]
        more = first + 2 < FILES
        cursors = {"has_more": more, "last_id": ids[-1], "next_page": ids[-1] if more else None}
        return web.json_response({"data": [{"id": name} for name in ids], **cursors})

    async def file(self, request: web.Request) -> web.Response:
        await self.upload(request)
        return web.json_response({"id": "file-1"})


class OpenAi(Llm):
    """Its input tokens include the cached ones, and its limit counts them."""

    def routes(self) -> list[web.RouteDef]:
        return [*super().routes(), web.post("/v1/chat/completions", self.chat), web.post("/v1/responses", self.respond)]

    async def chat(self, request: web.Request) -> web.StreamResponse:
        asked, usage = await request.json(), self.usage("prompt", "completion")
        if not asked.get("stream"):
            return web.json_response({"choices": [{"message": {"role": "assistant", "content": "Hello"}}], "usage": usage})
        first, second = (event({"choices": [{"index": 0, "delta": {"content": text}}], "usage": None}) for text in ("Hel", "lo"))
        last = [event({"choices": [], "usage": usage})] if asked.get("stream_options", {}).get("include_usage") else []
        return await self.stream(request, [first], None if asked["model"] == "broken" else [second, *last, "data: [DONE]\n\n"])

    async def respond(self, request: web.Request) -> web.StreamResponse:
        output = [{"type": "message", "content": [{"type": "output_text", "text": "Hello"}]}]
        response = {"id": "resp_1", "output": output, "usage": self.usage("input", "output")}
        if not (await request.json()).get("stream"):
            return web.json_response(response)
        created = event({"type": "response.created", "response": {"id": "resp_1", "usage": None}})
        first, second = (event({"type": "response.output_text.delta", "delta": text}) for text in ("Hel", "lo"))
        return await self.stream(request, [created, first], [second, event({"type": "response.completed", "response": response})])

    @staticmethod
    def usage(input_word: str, output_word: str) -> dict[str, object]:
        return {
            f"{input_word}_tokens": INPUT + CACHE_READ,
            f"{input_word}_tokens_details": {"cached_tokens": CACHE_READ},
            f"{output_word}_tokens": OUTPUT,
            "total_tokens": INPUT + CACHE_READ + OUTPUT,
        }


class Anthropic(Llm):
    """Its input tokens exclude the cache. Its limit counts those written to the cache, and not those read from it."""

    def routes(self) -> list[web.RouteDef]:
        return [*super().routes(), web.post("/v1/messages", self.message), web.post("/v1/messages/count_tokens", self.count)]

    async def message(self, request: web.Request) -> web.StreamResponse:
        asked = await request.json()
        usage = {"input_tokens": INPUT, "cache_creation_input_tokens": CACHE_WRITTEN, "cache_read_input_tokens": CACHE_READ}
        message = {"id": "msg_1", "type": "message", "role": "assistant", "model": asked["model"]}
        if not asked.get("stream"):
            content = [{"type": "text", "text": "Hello"}]
            return web.json_response({**message, "content": content, "usage": {**usage, "output_tokens": OUTPUT}})
        events: list[dict[str, Any]] = [
            {"type": "message_start", "message": {**message, "content": [], "usage": {**usage, "output_tokens": 1}}},
            {"type": "content_block_start", "index": 0, "content_block": {"type": "text", "text": ""}},
            {"type": "content_block_delta", "index": 0, "delta": {"type": "text_delta", "text": "Hel"}},
            {"type": "content_block_delta", "index": 0, "delta": {"type": "text_delta", "text": "lo"}},
            {"type": "content_block_stop", "index": 0},
            {"type": "message_delta", "delta": {"stop_reason": "end_turn"}, "usage": {"output_tokens": OUTPUT}},
            {"type": "message_stop"},
        ]
        texts = [event(data) for data in events]
        return await self.stream(request, texts[:3], None if asked["model"] == "broken" else texts[3:])

    async def count(self, _: web.Request) -> web.Response:
        return web.json_response({"input_tokens": INPUT})
