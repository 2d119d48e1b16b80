"""Middleware for ASGI that holds a lease for the length of a request."""

import inspect
from collections.abc import Awaitable, Callable, MutableMapping
from contextlib import AsyncExitStack, suppress
from typing import Any

from .aio import AsyncClient
from .types import LeaseRequest, Refused, SpillgateError

Scope = MutableMapping[str, Any]
Message = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
TRY_AGAIN_LATER = 1013


class HoldLease:
    """Holds a lease for each request or WebSocket, and responds with status 429 if there is none.

    `choose` returns the lease for a scope, or None for none. It may be a coroutine function. The application finds the
    lease in the scope's `state`, which is `request.state.lease` in Starlette and FastAPI.
    """

    def __init__(
        self,
        app: Callable[[Scope, Receive, Send], Awaitable[None]],
        client: AsyncClient,
        choose: Callable[[Scope], LeaseRequest | Awaitable[LeaseRequest | None] | None],
    ) -> None:
        self._app, self._client, self._choose = app, client, choose

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        chosen = self._choose(scope) if scope["type"] in ("http", "websocket") else None
        wanted = await chosen if inspect.isawaitable(chosen) else chosen
        if wanted is None:
            await self._app(scope, receive, send)
            return
        async with AsyncExitStack() as stack:
            try:
                lease = await stack.enter_async_context(self._client.lease(**wanted))
            except Refused as refused:
                await _refuse(scope, send, refused)
                return

            async def send_and_release(message: Message) -> None:
                await send(message)
                # background tasks run after the response. They hold no slot, but can settle an estimate
                if lease.is_slot and message["type"] == "http.response.body" and not message.get("more_body"):
                    with suppress(SpillgateError):
                        await lease.release()

            scope.setdefault("state", {})["lease"] = lease
            await self._app(scope, receive, send_and_release)


async def _refuse(scope: Scope, send: Send, refused: Refused) -> None:
    if scope["type"] == "websocket" and "websocket.http.response" not in (scope.get("extensions") or {}):
        await send({"type": "websocket.close", "code": TRY_AGAIN_LATER})
        return
    prefix = "websocket." if scope["type"] == "websocket" else ""
    text = b"Too Many Requests"
    named = {**refused.headers, "content-type": "text/plain", "content-length": str(len(text))}
    headers = [(name.encode(), value.encode("latin-1")) for name, value in named.items()]
    await send({"type": f"{prefix}http.response.start", "status": 429, "headers": headers})
    await send({"type": f"{prefix}http.response.body", "body": text})
