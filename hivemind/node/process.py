"""The daemon's entry point: sets up logging, signals, the engine and the node's identity, then runs the node."""

import os
import resource
import secrets
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from importlib.metadata import version
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import structlog
import trio

from api.auth.passwords import Argon2Hasher
from consensus import clock
from consensus.model.node import NodeFacts
from consensus.model.overlay_network import OverlayMode
from consensus.raft import StorageError
from hivemind.cluster import known_peers
from hivemind.config import DaemonConfig, has_identity, list_unknown_env_variables, redact_settings
from hivemind.lifecycle import post_join
from hivemind.lifecycle.errors import StartupError
from hivemind.lifecycle.node_identity import obtain_identity
from hivemind.lifecycle.post_join import StartAsLearner, StartFromBackup
from hivemind.node import memory_tuning, signals, sole_node_cert_renewal
from hivemind.node.assembly import make_core
from hivemind.node.daemon import Daemon
from hivemind.node.host import facts, stored_engine
from hivemind.node.host.data_dir import refuse_unrelated_files, set_storage_pool_location
from hivemind.node.host.engine_selection import EngineInUse, NodeEngine, find_engine
from hivemind.node.host.leftover_processes import stop_leftover_processes
from hivemind.node.host.lockfile import AlreadyRunning, locked
from hivemind.node.monitors import crash_loop
from hivemind.node.restart import DaemonRestarter
from hivemind.observability import logging_setup
from hivemind.observability.loop_lag import LoopLagMonitor
from hivemind.peer import messages
from hivemind.peer.identity import Identity
from hivemind.system.advertise_address import LOOPBACK, await_network
from hivemind.system.exception_groups import first_error
from membership import MembershipError
from runtime import oom_scores
from runtime.engine.errors import EngineError
from runtime.network.dns.standby_keeper import format_owner_id, get_standby_socket_path, terminate_standby
from runtime.network.overlay.mode_selection import OverlayChoice, choose_overlay_mode
from runtime.network.overlay.setup_lock import OverlayLock
from runtime.preloading import enable_preloading

log = structlog.get_logger()

VERSION = version("hivemind")
_STARTUP_ERRORS = (StartupError, AlreadyRunning, EngineInUse, StorageError, EngineError, MembershipError, OSError)


def run_daemon(config: DaemonConfig, read_again: Callable[[], DaemonConfig]) -> None:
    """Run this node until SIGTERM or SIGINT.

    Args:
        read_again: rereads the settings, for example on SIGHUP. May raise `ConfigError`.

    Raises:
        ConfigError: from `read_again`.
        StartupError: the daemon cannot start or cannot continue. The message is written for the user.
    """
    threshold = logging_setup.configure(level=config.log_level, fmt=config.log_format)
    if config.advertise == LOOPBACK and (before := find_last_advertised_address(config.data_dir)):
        trio.run(await_network, config.bind, before)
        config = read_again()
    reload = signals.SettingsReload(config, read_again, threshold)
    _raise_open_file_limit()
    _protect_from_oom_killer()
    memory_tuning.tune_malloc()
    lag, stop, restart = LoopLagMonitor(), trio.Event(), DaemonRestarter(config, read_again)
    with convert_startup_errors():
        trio.run(_main, config, lag, reload, stop, restart, instruments=[lag], strict_exception_groups=True)
        # A node that has just left its cluster has no identity, and would create a new cluster.
        if restart.requested.is_set() and not stop.is_set() and has_identity(config.data_dir):
            restart.exec_new_daemon()


@contextmanager
def convert_startup_errors() -> Iterator[None]:
    """Re-raise errors that the user can fix as `StartupError`, even from exception groups. Let others propagate."""
    try:
        yield
    except _STARTUP_ERRORS as error:
        raise StartupError(str(error)) from error
    except BaseExceptionGroup as group:
        known, rest = group.split(_STARTUP_ERRORS)
        if known is None or rest is not None:
            raise
        raise StartupError(str(first_error(known))) from group


def find_last_advertised_address(data_dir: Path) -> str:
    """Return the address that this node last advertised, or "" if the cluster has no nodes on other machines."""
    memory = stored_engine.load(data_dir)
    if memory is None or ip_address(memory.facts.address).is_loopback:
        return ""
    address = memory.facts.address
    return address if any(other != address for _, other, _ in known_peers.load(data_dir)) else ""


def _raise_open_file_limit() -> None:
    """Raise the open-file limit to its maximum.

    Every peer, client and container needs file descriptors, and the soft limit is often only 1,024.
    """
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


def _protect_from_oom_killer() -> None:
    if (score := oom_scores.protect()) >= 0:
        log.info(
            "not_protected_from_oom_killer", oom_score_adj=score, reason="that requires root with CAP_SYS_RESOURCE"
        )


async def _main(
    config: DaemonConfig, lag: LoopLagMonitor, reload: Callable[[], None], stop: trio.Event, restart: DaemonRestarter
) -> None:
    config.data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
    refuse_unrelated_files(config.data_dir)
    with locked(config.data_dir), enable_preloading():
        set_storage_pool_location(config.data_dir, config.pool_dir)
        async with trio.open_nursery() as nursery:
            await nursery.start(signals.handle_signals, stop, nursery.cancel_scope, reload)
            await run_node(config, lag, stop, restart)
            nursery.cancel_scope.cancel()


async def run_node(config: DaemonConfig, lag: LoopLagMonitor, stop: trio.Event, restart: DaemonRestarter) -> None:
    """Run a node in the current event loop until `stop` is set or a restart is requested.

    The caller must hold the lock on the data directory.
    """
    for name in list_unknown_env_variables(os.environ):
        log.warning("unknown_setting", variable=name, expected="the variables that hivemind daemon --help names")
    log.info("daemon_starting", version=VERSION, **_format_settings_for_log(redact_settings(config)))
    engine = await find_engine(config)
    claim = OverlayLock()
    try:
        overlay = await _choose_overlay_network_mode(config, engine, claim)
        gather_facts = partial(facts.gather, config, overlay=overlay, version=VERSION)
        node_facts = gather_facts(engine.info)
        passwords = Argon2Hasher()
        await trio.to_thread.run_sync(
            sole_node_cert_renewal.renew_certificate_if_expired, config.data_dir, clock.now_s()
        )
        own = messages.Claim(secrets.token_hex(6), config.advertise, config.peer_port)
        identity = await _obtain_identity_or_stop(config, node_facts, own.boot_id, passwords, stop)
        if identity is None:
            return
        if engine.away is None:
            await trio.to_thread.run_sync(stored_engine.save, config.data_dir, engine.to_stored_engine(node_facts))
        if overlay.mode is OverlayMode.OFF:
            # If an earlier daemon used the overlay, its standby DNS server would otherwise serve stale records forever.
            await terminate_standby(
                get_standby_socket_path(), owner=format_owner_id(identity.cluster_id, identity.node_id)
            )
        steps = post_join.load(config.data_dir)
        if steps is not None:
            previous = steps.previous if isinstance(steps, StartFromBackup) else ""
            await stop_leftover_processes(config.data_dir, identity.cluster_id, identity.node_id, previous)
        ages_s = await trio.to_thread.run_sync(crash_loop.record_start_and_list_crashes, config.data_dir, clock.now_s())
        core = make_core(
            config,
            identity,
            node_facts,
            claim=own,
            gather_facts=gather_facts,
            known_peers=steps.peers if isinstance(steps, StartAsLearner) else known_peers.load(config.data_dir),
            engine=engine.engine,
            passwords=passwords,
            loop_lag=lag,
            restart=restart,
            crashes=crash_loop.RecentCrashes(ages_s),
        )
        await Daemon(core, steps).run(stop)
        crash_loop.record_clean_stop(config.data_dir)
    finally:
        claim.release()
        with trio.CancelScope(shield=True), trio.move_on_after(2.0):
            await engine.engine.aclose()
    log.info("daemon_stopped", node=identity.node_id)


async def _obtain_identity_or_stop(
    config: DaemonConfig, node_facts: NodeFacts, boot_id: str, passwords: Argon2Hasher, stop: trio.Event
) -> Identity | None:
    """Obtain this node's identity, which can be slow if the node must join. Return None if `stop` is set first."""
    identity = None
    async with trio.open_nursery() as nursery:

        async def give_up() -> None:
            await stop.wait()
            nursery.cancel_scope.cancel()

        nursery.start_soon(give_up)
        identity = await obtain_identity(
            config, node_facts, boot_id=boot_id, hash_password=passwords.hash, announce=_print_secret
        )
        nursery.cancel_scope.cancel()
    return identity


async def _choose_overlay_network_mode(config: DaemonConfig, engine: NodeEngine, claim: OverlayLock) -> OverlayChoice:
    if engine.away is not None and config.overlay is not OverlayMode.OFF:
        # An unreachable engine cannot report where it runs, so assume that it runs where it did before.
        before = engine.away.facts
        if before.overlay is not OverlayMode.OFF and claim.try_acquire():
            return OverlayChoice(config.overlay)
        return OverlayChoice(OverlayMode.OFF, before.overlay_reason or "the engine does not respond yet")
    chosen = await choose_overlay_mode(
        config.overlay,
        engine=engine.info.name,
        docker_host=engine.docker_host,
        advertise=config.advertise,
        claim=claim,
    )
    if chosen.mode is OverlayMode.OFF:
        log.info("overlay_disabled", reason=chosen.reason)
    return chosen


def _print_secret(text: str) -> None:
    """Print a secret for the user who creates the cluster. Standard output keeps it out of the log."""
    sys.stdout.write(text + "\n")
    sys.stdout.flush()


def _format_settings_for_log(settings: dict[str, Any]) -> dict[str, Any]:
    """Return the non-empty settings as strings. Zero does not count as empty."""
    return {key: str(value) for key, value in settings.items() if value or value == 0}
