"""Tells the cluster which of the paths that containers mount exist on this node, so that the scheduler finds a node.

A container with such a path gets no node before the nodes have looked for it, which takes some milliseconds.
"""

from __future__ import annotations

import math
import operator
import os
from collections.abc import Collection, Mapping
from functools import partial

import trio

from consensus.commands import ReportPaths
from consensus.log.features import COMMANDS_SINCE
from consensus.model.node import MOST_HOST_PATHS, Node
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.store import lookups
from consensus.store.state import State
from runtime.engine.base import Engine
from runtime.engine.errors import EngineError
from runtime.node.reporter import NodeReporter
from runtime.peers.nodes import Service

LOOK_INTERVAL_S = 2.0
FIND_PATHS = Service("node.find_paths", list[str], list[str])
"""Returns those of the given paths that exist."""


class HostPaths:
    """The paths of the engine's machine that containers mount, and whether they exist.

    `local`: whether the engine is on this machine. If the daemon cannot see the engine's files, because the engine is
    on another machine or the daemon is in a container, all paths count as existing. The engine refuses those that do
    not.
    """

    def __init__(self, fsm: StateMachine, engine: Engine, *, local: bool) -> None:
        self._fsm = fsm
        self._engine = engine
        self._sees_files: bool | None = None if local else False
        self.found: Mapping[str, bool] = {}

    async def changed(self) -> None:
        """Return when containers mount other paths, or a path appears or vanishes."""
        before = self.found
        while True:
            sources, began_at_s = _list_sources(self._fsm.state), trio.current_time()
            paths = sorted(set().union(*sources))[:MOST_HOST_PATHS]
            self.found = await self._check(paths) if paths else {}
            if self.found != before:
                return
            # While thousands of apps with paths are deployed, looks take a tenth of the time at most.
            await trio.sleep(min(1.0, 9 * (trio.current_time() - began_at_s)))
            with trio.move_on_after(LOOK_INTERVAL_S if self.found else math.inf):
                await self._fsm.watch.wait_until(partial(self._has_other_sources, sources))

    def _has_other_sources(self, sources: tuple[Collection[str], ...]) -> bool:
        return any(map(operator.is_not, _list_sources(self._fsm.state), sources))

    async def find(self, paths: list[str]) -> list[str]:
        """Return those of `paths` that exist."""
        return [path for path, exists in (await self._check(paths)).items() if exists]

    async def _check(self, paths: list[str]) -> Mapping[str, bool]:
        if self._sees_files is None:
            self._sees_files = await self._finds_data_root()
        return await trio.to_thread.run_sync(_existing, paths) if self._sees_files else dict.fromkeys(paths, True)

    async def _finds_data_root(self) -> bool | None:
        """Whether the daemon sees the engine's own files; None while the engine does not answer."""
        try:
            root = (await self._engine.info()).data_root
        except EngineError:
            return None
        return not root or await trio.Path(root).exists()


def _list_sources(state: State) -> tuple[Collection[str], ...]:
    """Return the paths that containers mount directly, and those that they mount as volumes."""
    return state.list_terms(lookups.SPECS_BY_HOST_PATH), state.list_terms(lookups.VOLUMES_BY_PATH)


def _existing(paths: list[str]) -> dict[str, bool]:
    return {path: _exists(path) for path in paths}


def _exists(path: str) -> bool:
    try:
        os.stat(path)
    except (FileNotFoundError, ValueError):
        return False  # ValueError: earlier versions have stored paths with NUL.
    except OSError:
        return True  # The engine may have the permission that the daemon lacks.
    return True


def path_reporter(node_id: str, boot_id: str, fsm: StateMachine, proposer: Proposer, paths: HostPaths) -> NodeReporter:
    """Reports changes of `paths` to the cluster."""

    def due(node: Node) -> ReportPaths | None:
        if node.host_paths == paths.found or fsm.state.feature_level < COMMANDS_SINCE[ReportPaths]:
            return None
        return ReportPaths(node_id, boot_id=boot_id, found=dict(paths.found))

    return NodeReporter(node_id, boot_id, fsm, proposer, due=due, changed=paths.changed)
