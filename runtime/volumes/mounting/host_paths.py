"""Reports which bind-mounted host paths exist on this node, so that the scheduler can choose a suitable node.

A container that mounts a host path is not scheduled until the nodes have checked for it, which takes a few
milliseconds.
"""

import math
import operator
import os
from collections.abc import Collection, Mapping
from functools import partial

import trio

from consensus.commands import ReportPaths
from consensus.log.feature_levels import COMMANDS_SINCE, HOST_PATH_HOMES
from consensus.model.host_path_home import PathKind, can_have_home
from consensus.model.mounts import normalize_path
from consensus.model.node import MAX_HOST_PATHS, Node
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.store import secondary_indexes
from consensus.store.state import State
from runtime.engine.base import Engine
from runtime.engine.errors import EngineError
from runtime.node.node_record_reporter import NodeRecordReporter
from runtime.peers.rpc import Service
from runtime.volumes.mounting.path_kinds import map_path_kinds

POLL_INTERVAL_S = 2.0
FIND_PATHS = Service("node.find_paths", list[str], list[str])
"""Peer service that returns which of the given paths exist."""


class HostPathMonitor:
    """Tracks whether the host paths that containers mount exist on the engine's machine.

    `local` says whether the engine is on this machine. If the daemon cannot see the engine's files, because the engine
    is remote or the daemon runs in a container, all paths are assumed to exist. The engine then rejects any that are
    missing.
    """

    def __init__(self, fsm: StateMachine, engine: Engine, *, local: bool) -> None:
        self._fsm = fsm
        self._engine = engine
        self._sees_files: bool | None = None if local else False
        self.found: Mapping[str, bool] = {}
        self.kinds: Mapping[str, PathKind] = {}

    async def changed(self) -> None:
        """Wait until the set of mounted paths changes, or until a path appears, disappears or changes its kind."""
        before = self.found, self.kinds
        while True:
            sources, began_at_s = _list_mounted_host_paths(self._fsm.state), trio.current_time()
            paths = sorted(set().union(*sources))[:MAX_HOST_PATHS]
            found = await self._check_paths_exist(paths) if paths else {}
            self.found, self.kinds = found, await self._classify([path for path in found if found[path]])
            if (self.found, self.kinds) != before:
                return
            # Throttle, so that checks use at most a tenth of the time while thousands of apps with host paths are
            # deployed.
            await trio.sleep(min(1.0, 9 * (trio.current_time() - began_at_s)))
            with trio.move_on_after(POLL_INTERVAL_S if self.found else math.inf):
                await self._fsm.watch.wait_until(partial(self._have_mounted_paths_changed, sources))

    async def _classify(self, paths: list[str]) -> Mapping[str, PathKind]:
        """Return the kind of each existing path that can have a home, once the cluster records kinds."""
        paths = list(filter(can_have_home, map(normalize_path, paths)))
        if not (paths and self._sees_files) or self._fsm.state.feature_level < HOST_PATH_HOMES:
            return {}
        return await trio.to_thread.run_sync(map_path_kinds, paths)

    def _have_mounted_paths_changed(self, sources: tuple[Collection[str], ...]) -> bool:
        return any(map(operator.is_not, _list_mounted_host_paths(self._fsm.state), sources, strict=True))

    async def filter_existing(self, paths: list[str]) -> list[str]:
        """Return the entries of `paths` that exist."""
        return [path for path, exists in (await self._check_paths_exist(paths)).items() if exists]

    async def _check_paths_exist(self, paths: list[str]) -> Mapping[str, bool]:
        if self._sees_files is None:
            self._sees_files = await self._can_see_engine_data_root()
        return (
            await trio.to_thread.run_sync(_map_path_existence, paths)
            if self._sees_files
            else dict.fromkeys(paths, True)
        )

    async def _can_see_engine_data_root(self) -> bool | None:
        """Return whether the daemon can see the engine's data directory, or None if the engine does not respond."""
        try:
            root = (await self._engine.info()).data_root
        except EngineError:
            return None
        return not root or await trio.Path(root).exists()


def _list_mounted_host_paths(state: State) -> tuple[Collection[str], ...]:
    """Return the host paths that containers mount directly, and the host paths that they mount as volumes."""
    return state.list_terms(secondary_indexes.SPECS_BY_HOST_PATH), state.list_terms(secondary_indexes.VOLUMES_BY_PATH)


def _map_path_existence(paths: list[str]) -> dict[str, bool]:
    return {path: _exists(path) for path in paths}


def _exists(path: str) -> bool:
    try:
        os.stat(path)
    except FileNotFoundError, ValueError:
        return False  # ValueError: earlier versions have stored paths with NUL.
    except OSError:
        return True  # The engine may have the permission that the daemon lacks.
    return True


def make_host_path_reporter(
    node_id: str, boot_id: str, fsm: StateMachine, proposer: Proposer, paths: HostPathMonitor
) -> NodeRecordReporter:
    """Create the reporter that sends changes in `paths` to the cluster."""

    def due(node: Node) -> ReportPaths | None:
        if (node.host_paths, node.path_kinds) == (paths.found, paths.kinds) or fsm.state.feature_level < COMMANDS_SINCE[
            ReportPaths
        ]:
            return None
        return ReportPaths(node_id, boot_id=boot_id, found=dict(paths.found), kinds=dict(paths.kinds))

    return NodeRecordReporter(node_id, boot_id, fsm, proposer, due=due, changed=paths.changed)
