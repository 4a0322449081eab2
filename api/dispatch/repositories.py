"""The backup repository, for the handlers of requests."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from api.deps import Deps
from api.dispatch.call import Call
from api.http.errors import Conflict
from runtime.backups.opening import Repositories
from runtime.backups.repository.repository import Repository
from runtime.volumes.backups.store import StoreError


def _make_repositories(deps: Deps) -> Repositories:
    return Repositories(lambda: deps.replica.state, deps.unseal, deps.urls)


@contextmanager
def use_repository(call: Call) -> Iterator[Repository]:
    """Yield the policy's repository. Its errors become Conflict: the store has retried, so the client should not."""
    try:
        yield call.services.get_shared(_make_repositories).open()
    except StoreError as error:
        raise Conflict(str(error)) from error
