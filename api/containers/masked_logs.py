"""Reads a container's log with the values of its secrets masked, for readers who may not see secrets."""

from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from functools import partial

from msgspec.structs import replace

from api.containers.log_reader import LogReader
from api.containers.secret_mask import SecretMask
from consensus.model.namespace import DEFAULT, split
from consensus.model.secret import SecretUnavailable
from consensus.model.task import Task
from consensus.model.workload import WorkloadSpec
from consensus.queries.apps.secret_and_config_usage import list_secret_or_config_mounts
from consensus.queries.apps.unresolved_secret_references import OpenSecret
from consensus.replica.state_machine import StateMachine
from consensus.store import secondary_indexes
from consensus.store.state import State
from runtime.container_access import GatewayError, LogLine, LogLines, LogSearch
from runtime.logs.search import MatchingLines, PrependedLines


class MaskedLogReader:
    """A `LogReader` that masks secrets, except in the namespaces for which `shows_secrets` is true."""

    def __init__(
        self,
        source: LogReader,
        fsm: StateMachine,
        open_secret: OpenSecret,
        *,
        shows_secrets: Callable[[str], bool] = lambda namespace: False,
    ) -> None:
        self._source = source
        self._fsm = fsm
        self._open_secret = open_secret
        self._shows_secrets = shows_secrets

    @asynccontextmanager
    async def logs(
        self,
        task: Task,
        *,
        tail: int | None = None,
        since_s: float | None = None,
        until_s: float | None = None,
        follow: bool = False,
        search: LogSearch | None = None,
        container: str = "",
    ) -> AsyncIterator[AsyncIterator[LogLines]]:
        """Open a log like `ContainerGateway.logs`. Also raises GatewayError if a secret cannot be decrypted."""
        read = partial(self._source.logs, task, until_s=until_s, container=container)
        mask = _TaskMask(self._fsm, self._open_secret, task)
        if self._shows_secrets(mask.namespace) or not mask.refresh():
            async with read(tail=tail, since_s=since_s, follow=follow, search=search) as lines:
                yield lines
            return
        if search is None:
            async with read(tail=tail, since_s=since_s, follow=follow) as lines:
                yield _MaskedLines(lines, mask)
            return
        # A search on the node would match the hidden text, so a client could guess a secret character by character.
        found: deque[LogLine] = deque(maxlen=tail)
        after_s = None
        if tail is not None:
            async with read(tail=None, since_s=since_s, follow=False) as lines:
                history = _MaskedLines(lines, mask)
                async for batch in MatchingLines(history, search):
                    found += batch
            if not follow:
                yield PrependedLines(list(found))
                return
            after_s = history.last_s
        async with read(tail=None, since_s=after_s or since_s, follow=follow) as lines:
            yield PrependedLines(list(found), MatchingLines(_MaskedLines(lines, mask, after_s), search))


class _TaskMask:
    """The mask for the secrets of one task, which follows new versions while its log is open."""

    def __init__(self, fsm: StateMachine, open_secret: OpenSecret, task: Task) -> None:
        self._fsm = fsm
        self._open_secret = open_secret
        self._spec = fsm.state.specs.get((task.app, task.revision))
        owner = fsm.state.apps.get(task.app) or fsm.state.jobs.get(task.app)
        spec = self._spec or (owner.spec if owner else None)
        self.namespace = spec.namespace if spec else split(task.app)[0] or DEFAULT
        self._values: dict[tuple[str, int], bytes] = {}
        self._seen_versions: object = None
        self._mask = SecretMask(())

    def refresh(self) -> SecretMask:
        """Return the mask for the current state. Raises GatewayError."""
        state = self._fsm.state
        if state.secret_versions is self._seen_versions:
            return self._mask
        try:
            new = set(_list_secret_versions(state, self._spec, self.namespace)) - self._values.keys()
            self._values |= {each: self._open_secret(state, *each) for each in new}
        except SecretUnavailable as error:
            raise GatewayError(f"the secrets in this log cannot be masked: {error}") from error
        self._seen_versions = state.secret_versions
        if new:
            self._mask = SecretMask(self._values.values())
        return self._mask


def _list_secret_versions(state: State, spec: WorkloadSpec | None, namespace: str) -> Iterator[tuple[str, int]]:
    """Yield the key and version of each stored secret that a task may have received.

    If its `spec` is no longer stored, these are all secrets of the namespace.
    """
    if spec is None:
        keys = state.find(secondary_indexes.IN_NAMESPACE["secrets"], namespace)
        yield from ((key, version) for key in keys for version in state.secrets[key].versions)
        return
    for mount in list_secret_or_config_mounts(spec, "secrets"):
        if (row := state.secrets.get(mount.name)) is not None:
            is_pinned = mount.used_version and not mount.follows
            yield from ((row.name, each) for each in row.versions if not is_pinned or each == mount.used_version)


class _MaskedLines(AsyncIterator[LogLines]):
    """Masks batches of lines, and skips the lines up to `after_s`. `last_s` is the time of the last line read."""

    def __init__(self, lines: AsyncIterator[LogLines], mask: _TaskMask, after_s: float | None = None) -> None:
        self._lines = lines
        self._mask = mask
        self._after_s = after_s
        self.last_s: float | None = None

    async def __anext__(self) -> LogLines:
        batch = await anext(self._lines)
        mask = self._mask.refresh()
        self.last_s = batch[-1].timestamp_s if batch else self.last_s
        return [
            replace(line, text=mask.apply(line.text))
            for line in batch
            if self._after_s is None or line.timestamp_s > self._after_s
        ]
