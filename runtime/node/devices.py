"""Finds this node's GPUs and other devices in Container Device Interface (CDI) files, and reports them.

Source: the specification of CDI, version 0.8. Only the names and the device files are read; the engine does the rest.
"""

import math
from collections.abc import Iterable, Mapping
from pathlib import Path

import msgspec
import structlog
import trio
import yaml
from msgspec import Struct

from consensus.commands import ReportDevices
from consensus.encoding import bounded_yaml
from consensus.log.feature_levels import COMMANDS_SINCE
from consensus.model.devices import ALL, MAX_DEVICES, NVIDIA, is_cdi_name
from consensus.model.node import Node
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from runtime.engine.base import Engine
from runtime.engine.errors import EngineError
from runtime.node.node_record_reporter import NodeRecordReporter

log = structlog.get_logger()

POLL_S = 15.0
DEFAULT_FOLDERS = ("/etc/cdi", "/var/run/cdi")


class _DeviceNode(Struct, rename="camel"):
    path: str
    host_path: str = ""


class _CdiContainerEdits(Struct, rename="camel"):
    device_nodes: list[_DeviceNode] | None = None


class _Device(Struct, rename="camel"):
    name: str | int
    container_edits: _CdiContainerEdits | None = None


class _CdiSpec(Struct, rename="camel"):
    cdi_version: str
    kind: str
    devices: list[_Device]


def read_cdi_devices(folders: Iterable[str]) -> tuple[dict[str, frozenset[str]], list[str]]:
    """Return the device files of each CDI device name, and the errors of the CDI files that were skipped.

    Later folders take precedence, as in the engine.
    """
    found, problems = dict[str, frozenset[str]](), list[str]()
    for folder in folders:
        for path in sorted((*Path(folder).glob("*.json"), *Path(folder).glob("*.yaml"))):
            try:
                found |= _parse_cdi_file(path)
            except (OSError, ValueError, msgspec.MsgspecError, yaml.YAMLError) as error:
                problems.append(f"{path}: {error}")
    return found, problems


def _parse_cdi_file(path: Path) -> dict[str, frozenset[str]]:
    data = path.read_bytes()
    is_json = path.suffix == ".json"
    spec = msgspec.convert(
        msgspec.json.decode(data) if is_json else bounded_yaml.load(data, bounded_yaml.FastLoader), _CdiSpec
    )
    found = {}
    for device in spec.devices:
        name = f"{spec.kind}={device.name}"
        if not is_cdi_name(name):
            raise ValueError(f"expected a name such as nvidia.com/gpu=0, got {name[:100]!r}")
        nodes = (device.container_edits or _CdiContainerEdits()).device_nodes or ()
        found[name] = frozenset(node.host_path or node.path for node in nodes)
    return found


def map_cdi_names_to_devices(files: Mapping[str, frozenset[str]]) -> dict[str, tuple[str, ...]]:
    """Map each CDI device name to the allocatable units that it covers.

    A unit is a single device, such as one GPU. A name such as ``nvidia.com/gpu=all`` can cover several units. It covers
    a unit of the same kind if it includes all of that unit's device files.
    """
    offer = {}
    names = sorted(files, key=lambda name: (name.endswith(f"={ALL}"), len(files[name]), len(name), name))
    units_by_kind: dict[str, list[str]] = {}
    for name in names[:MAX_DEVICES]:
        kind, _, own = name.partition("=")
        units = units_by_kind.setdefault(kind, [])
        included = tuple(unit for unit in units if own == ALL or (files[unit] and files[unit] <= files[name]))
        if not included:
            units.append(name)
        offer[name] = included or (name,)
    return offer


class DeviceWatch:
    """Keeps the cluster's record of this node's devices up to date.

    Args:
        local: whether the engine runs on this machine. A remote engine's CDI files cannot be read.
    """

    def __init__(
        self, node_id: str, boot_id: str, fsm: StateMachine, proposer: Proposer, engine: Engine, *, local: bool
    ) -> None:
        self._engine = engine
        self._may_have_devices = local and engine.name == "docker"
        self._offer: dict[str, tuple[str, ...]] | None = None
        self._problems: list[str] = []

        def due(node: Node) -> ReportDevices | None:
            is_known = fsm.state.feature_level >= COMMANDS_SINCE[ReportDevices]
            if self._offer is None or self._offer == node.devices or not is_known:
                return None
            return ReportDevices(node_id, boot_id=boot_id, devices=self._offer)

        self._reporter = NodeRecordReporter(node_id, boot_id, fsm, proposer, due=due, changed=self._rescan_after_delay)

    async def run(self) -> None:
        """Run until cancelled."""
        await self._scan_cdi_files()
        await self._reporter.run()

    async def _rescan_after_delay(self) -> None:
        await trio.sleep(POLL_S if self._may_have_devices else math.inf)
        await self._scan_cdi_files()

    async def _scan_cdi_files(self) -> None:
        try:
            info = await self._engine.info() if self._may_have_devices else None
        except EngineError as error:
            log.info("engine_not_asked", reason=str(error))
            return
        if info is None or info.name != "docker":
            self._offer = {}
            return
        files, problems = await trio.to_thread.run_sync(read_cdi_devices, info.cdi_folders or DEFAULT_FOLDERS)
        if not info.cdi_folders:
            # Even without CDI support, Docker has its own driver for NVIDIA GPUs.
            files = {name: each for name, each in files.items() if name.startswith(f"{NVIDIA}/gpu=")}
        for problem in set(problems).difference(self._problems):
            log.warning("cdi_file_unreadable", reason=problem)
        self._offer, self._problems = await trio.to_thread.run_sync(map_cdi_names_to_devices, files), problems
