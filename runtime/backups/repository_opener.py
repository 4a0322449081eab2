"""Opens backup repositories with the cluster's keys."""

from collections.abc import Callable
from pathlib import Path

from consensus.log.feature_levels import RESTIC_FORMAT
from consensus.model.recovery_point import RepositoryAccess
from consensus.queries.backups.stack_backups import NO_POLICY
from consensus.store.state import State
from runtime.backups.repository.repository import Repository, open_repository
from runtime.ssrf_protection import UserUrlGuard
from runtime.stores.store import StoreError


class RepositoryOpener:
    """Opens backup repositories, and reuses the connections and cache of the backup policy's repository.

    `urls` checks that a restricted S3 endpoint does not resolve to one of the cluster's own nodes.
    """

    def __init__(
        self,
        get_state: Callable[[], State],
        unseal: Callable[[bytes], bytes],
        urls: UserUrlGuard,
        cache: Path | None = None,
    ) -> None:
        self.cache = cache
        self._get_state = get_state
        self._unseal = unseal
        self._urls = urls
        self._own: tuple[RepositoryAccess, Repository] | None = None

    def open(self, access: RepositoryAccess | None = None) -> Repository:
        """Return a repository, by default the backup policy's. Raises StoreError.

        During a recovery dry run (rehearsal), the repository is read-only.
        """
        policy = self._get_state().backup_policy
        if access is not None and (policy is None or access != policy.access):
            return self._open_uncached(access)
        if policy is None:
            raise StoreError(NO_POLICY)
        if self._own is None or self._own[0] != policy.access:
            self._own = policy.access, self._open_uncached(policy.access)
        self._own[1].writes_restic = self._get_state().feature_level >= RESTIC_FORMAT
        return self._own[1]

    def _open_uncached(self, access: RepositoryAccess) -> Repository:
        state, get_state, urls = self._get_state(), self._get_state, self._urls
        incarnation = "" if state.cluster is None or state.is_restore_rehearsal else state.cluster.id
        return open_repository(
            access,
            self._unseal,
            incarnation,
            lambda host, port: urls.addresses(host, port, cluster=get_state()),
            self.cache,
        )
