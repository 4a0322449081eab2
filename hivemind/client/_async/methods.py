"""Combines all API methods of the client into one class.

List methods accept `limit`, `offset`, `sort`, `order`, and any scalar field as a filter. All methods raise the same
errors as `request`, and UnexpectedAnswer if the response does not match its expected type.
"""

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
    """All API methods: the generated ones, plus hand-written ones for responses that need special handling."""

    async def login(self, username: str, password: str, *, code: str | None = None) -> models.Login:
        """Log in, and use the new token for later requests. Pass `code` if the user has two-factor authentication."""
        body = {"username": username, "password": password} | ({"code": code} if code else {})
        answer = typed(await self.post("/auth/login", body), models.Login)
        self.credentials = Token(answer.token)
        return answer

    async def dry_run(self, app: Spec) -> models.DryRun:
        """Get the nodes on which the replicas of a new app would be placed, without deploying it."""
        return typed(await self.post("/deploy?dry_run=true", app), models.DryRun)

    async def app_spec(self, name: str) -> dict[str, Any]:
        """Get an app's current spec, so that it can be modified and passed to `update_app`.

        Settings that this client version does not know are preserved.
        """
        path = f"/apps/{path_part(name)}"
        spec: dict[str, Any] = (await self.get(f"{path}/history", limit=1))["revisions"][0]["spec"]
        if spec.get("mode") != "global":
            # Scaling does not create a revision, so read the current replica count separately.
            spec["replicas"] = (await self.get(path))["replicas"]
        return spec

    async def batch(
        self,
        operations: Sequence[models.Operation],
        *,
        atomic: bool = False,
    ) -> list[models.OperationResult]:
        """Run several operations in order, and return the result of each.

        With `atomic`, either all succeed or none is applied. All operations must then be writes.
        """
        data = await self.post("/batch", {"operations": operations, "atomic": atomic})
        return typed(data["results"], list[models.OperationResult])

    async def join_token(self) -> str:
        """Get the token that a new node needs to join the cluster."""
        return str((await self.get("/cluster/token"))["token"])

    async def metrics(self) -> str:
        """Get the metrics of the contacted node in the Prometheus text format."""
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
        """List past events, oldest first. By default, the page contains the most recent events.

        To keep receiving events, pass the last event's ID to `events`.
        """
        filters = {"types": ",".join(types) or None, "resources": ",".join(resources) or None, "since": since}
        query = {**filters, "limit": limit, "offset": offset}
        return await self.list_of("/events", "events", models.RememberedEvent, query)
