"""All methods of the client.

Lists take `limit`, `offset`, `sort`, `order`, and any scalar field as a filter. All methods raise as `request` does,
and UnexpectedAnswer if the server's answer does not fit its model.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from hivemind.client import models
from hivemind.client._async.archives import AsyncArchiveMethods
from hivemind.client._async.logs import AsyncLogMethods
from hivemind.client._async.nouns import AsyncNounMethods
from hivemind.client.address import path_part
from hivemind.client.answers import typed
from hivemind.client.credentials import Token
from hivemind.client.models import Page
from hivemind.client.specs import Spec


class AsyncMethods(AsyncNounMethods, AsyncLogMethods, AsyncArchiveMethods):
    """The generated methods, and those whose answer has another form."""

    async def login(self, username: str, password: str, *, code: str | None = None) -> models.Login:
        """Log in, with a `code` if the user has a second factor. The client uses the new token from then on."""
        body = {"username": username, "password": password} | ({"code": code} if code else {})
        answer = typed(await self.post("/auth/login", body), models.Login)
        self.credentials = Token(answer.token)
        return answer

    async def dry_run(self, app: Spec) -> models.DryRun:
        """Get the nodes on which the replicas of a new app would be placed, without deploying it."""
        return typed(await self.post("/deploy?dry_run=true", app), models.DryRun)

    async def app_spec(self, name: str) -> dict[str, Any]:
        """Get the present spec of an app, to change it and give it to `update_app`.

        Settings that this client does not know stay as they are.
        """
        path = f"/apps/{path_part(name)}"
        spec: dict[str, Any] = (await self.get(f"{path}/history", limit=1))["revisions"][0]["spec"]
        if spec.get("mode") != "global":
            # Scaling makes no revision.
            spec["replicas"] = (await self.get(path))["replicas"]
        return spec

    async def batch(
        self,
        operations: Sequence[models.Operation],
        *,
        atomic: bool = False,
    ) -> list[models.OperationResult]:
        """Perform several operations in order and get the result of each.

        With `atomic`, which needs changes only, all of them succeed or none is done.
        """
        data = await self.post("/batch", {"operations": operations, "atomic": atomic})
        return typed(data["results"], list[models.OperationResult])

    async def join_token(self) -> str:
        """Get the token with which a new node joins."""
        return str((await self.get("/cluster/token"))["token"])

    async def metrics(self) -> str:
        """Get the metrics of the asked node in Prometheus' text format."""
        return await self.text("/metrics")

    async def remembered_events(
        self,
        *,
        types: Sequence[str] = (),
        resources: Sequence[str] = (),
        since: str | None = None,
        limit: int | None = None,
        offset: int | None = None,
    ) -> Page[models.RememberedEvent]:
        """List past events, oldest first: by default the newest of them. `events` continues from the last one."""
        filters = {"types": ",".join(types) or None, "resources": ",".join(resources) or None, "since": since}
        query = {**filters, "limit": limit, "offset": offset}
        return await self.list_of("/events", "events", models.RememberedEvent, query)
