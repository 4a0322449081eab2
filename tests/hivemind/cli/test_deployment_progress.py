"""Tests how the CLI reports an automatic rollback, as with `helm upgrade --atomic`."""

from types import SimpleNamespace
from typing import Any

import pytest

from hivemind.client import ApiError
from hivemind.client.plain import finished
from hivemind.progress.deployment_progress import roll_back_deployment


class _Deployment:
    """A client whose deployment has these statuses, one after the other, and cannot be rolled back."""

    def __init__(self, *statuses: str) -> None:
        self.statuses = list(statuses)

    async def get(self, path: str) -> dict[str, Any]:
        return {"status": self.statuses.pop(0)}

    async def post(self, path: str) -> None:
        raise ApiError(409, "resource_conflict", "there is nothing to roll back")


def test_an_automatic_rollback_is_reported_as_undone() -> None:
    def undo(*statuses: str) -> None:
        client = _Deployment(*statuses)
        session: Any = SimpleNamespace(ask=lambda work: finished(work(client)))
        roll_back_deployment(session, "deployment-1")
        assert not client.statuses

    undo("rolled_back")
    undo("in_progress", "rolled_back")
    with pytest.raises(ApiError, match="nothing to roll back"):
        undo("in_progress", "paused")
