"""The backup repository, for the handlers of requests."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from api.deps import Deps
from api.dispatch.call import Call
from api.http.errors import Conflict
from consensus.model.recovery_point import RepositoryAccess
from runtime.backups.opening import Repositories
from runtime.backups.repository.repository import Repository
from runtime.volumes.backups.retries import fail_fast
from runtime.volumes.backups.store import StoreError


def _make_repositories(deps: Deps) -> Repositories:
    return Repositories(lambda: deps.replica.state, deps.unseal, deps.urls)


@contextmanager
def use_repository(call: Call, access: RepositoryAccess | None = None) -> Iterator[Repository]:
    """Yield a repository, by default the policy's. Its errors become Conflict, because the store has retried."""
    try:
        with fail_fast():
            yield call.services.get_shared(_make_repositories).open(access)
    except StoreError as error:
        raise Conflict(str(error)) from error
