"""Gathers this node's facts (engine, capacity and addresses), which the daemon reports at each start."""

from pathlib import Path

import psutil

from consensus.log import feature_levels
from consensus.model.node import NodeFacts
from consensus.model.overlay_network import OverlayMode
from hivemind.config import DaemonConfig
from hivemind.installation import method, trial
from hivemind.node.host import stored_engine
from runtime.engine.base import EngineInfo
from runtime.engine.emulation import emulated_architectures
from runtime.network.overlay import wireguard_keys
from runtime.network.overlay.mode_selection import OverlayChoice


def gather(config: DaemonConfig, engine: EngineInfo, overlay: OverlayChoice, version: str) -> NodeFacts:
    """Return this node's facts.

    CPU and memory come from the engine if it reports them, because the engine may be remote or have resource limits.
    """
    return NodeFacts(
        address=config.advertise,
        api_port=config.api_port,
        peer_port=config.peer_port,
        version=version,
        engine=engine.name,
        engine_version=engine.version,
        architecture=engine.architecture,
        # Emulators of another machine cannot be listed from here.
        emulates=[] if (config.docker_host or "").startswith("tcp:") else emulated_architectures(),
        cpu_cores=float(engine.cpu_cores or psutil.cpu_count() or 1),
        memory_bytes=engine.memory_bytes or psutil.virtual_memory().total,
        disk_bytes=psutil.disk_usage(str(config.data_dir)).total,
        labels=dict(config.labels),
        feature_level=_find_feature_level_to_report(config.data_dir),
        overlay=overlay.mode,
        overlay_reason=overlay.reason,
        overlay_key="" if overlay.mode is OverlayMode.OFF else wireguard_keys.load_or_create(config.data_dir).public,
    )


def _find_feature_level_to_report(data_dir: Path) -> int:
    """Return the feature level to report. While an upgrade can be rolled back, report the old version's level.

    The cluster's level rises as soon as all nodes report a higher one, and the old version could no longer run after
    that.
    """
    before = stored_engine.load(data_dir) if trial.is_on_trial(method.find_installation_folder()) else None
    return feature_levels.LEVEL if before is None else min(feature_levels.LEVEL, before.facts.feature_level)
