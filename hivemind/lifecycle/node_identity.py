"""Obtains the node's identity at daemon startup: loads the existing one, or creates or joins a cluster."""

import shlex
import socket
import time
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

import structlog
import trio

from api.auth.weak_passwords import find_weakness
from consensus.encoding.timestamp import format_utc
from consensus.model.node import NodeFacts
from consensus.model.overlay_network import DEFAULT_RANGE, DEFAULT_SERVICE_RANGE, Encryption, Network
from hivemind.cluster import known_peers
from hivemind.config import DaemonConfig, generate_node_id
from hivemind.lifecycle import bootstrap_discovery, cloned_machine_check, post_join, seed_cluster_check
from hivemind.lifecycle.bootstrap_election import BootstrapDecision, JoinDecision
from hivemind.lifecycle.cluster_init import ADMIN, init_cluster
from hivemind.lifecycle.errors import StartupError
from hivemind.lifecycle.joining import JoinRefused, join_cluster
from hivemind.lifecycle.post_join import StartAsFounder, StartAsLearner
from hivemind.lifecycle.seed_cluster_check import NotAMember
from hivemind.peer.identity import Identity
from hivemind.peer.join_token import JoinToken, parse_token
from hivemind.peer.messages import Claim
from hivemind.peer.shared_secret_auth import derive_join_secret
from runtime.network.overlay import address_ranges, netlink_reader
from runtime.network.overlay.errors import OverlayError
from runtime.peers.errors import IdentityBroken, IdentityMissing, TokenInvalid

log = structlog.get_logger()

_LOST_DETECTION_S = 30.0
"""Maximum time after a node's restart grace period until the cluster declares it lost."""
_EXAMPLE_PASSWORD = "password"
"""A weak password that is still accepted, because the examples in the API reference log in with it."""


async def obtain_identity(
    config: DaemonConfig,
    facts: NodeFacts,
    *,
    boot_id: str,
    hash_password: Callable[[str], Awaitable[str]],
    announce: Callable[[str], None],
    now_s: Callable[[], float] = time.time,
) -> Identity:
    """Load the node's identity, or get a new one by creating or joining a cluster.

    Any setup that remains afterwards is stored through `post_join`.

    Args:
        boot_id: identifies this run of the daemon.
        announce: shows the generated admin password to the user.

    Raises:
        StartupError: the identity is damaged or belongs to another node, a member rejected this node, or this machine
            is a clone.
    """
    try:
        identity = await trio.to_thread.run_sync(Identity.load, config.data_dir)
    except IdentityMissing:
        return await _bootstrap_or_join(config, facts, hash_password=hash_password, announce=announce)
    except IdentityBroken as error:
        raise StartupError(f"{error}. Restore it from a backup, or empty {config.data_dir} and join again") from error
    if config.name is not None and config.name != identity.node_id:
        raise StartupError(
            f"name: expected {identity.node_id!r}, which {config.data_dir} belongs to, got {config.name!r}"
        )
    await _verify_start_with_peers(config, identity, boot_id, now_s())
    may_join = bool(config.join) and (config.token is not None or config.cluster_secret is not None)
    lacks_log = not (config.data_dir / "raft").exists() and post_join.load(config.data_dir) is None
    if not identity.expired(now_s()) and not (lacks_log and may_join):
        if given := ", ".join(name for name in config.first_start if name != "join"):
            log.info("settings_ignored", settings=given, reason="they are only for the first start")
        return identity
    if not may_join:
        raise StartupError(
            f"the certificate of node {identity.node_id!r} has expired: start it with --join and --token to renew it,"
            f" or set this machine's clock if {_format_date(now_s())} is not today's date. If no other"
            " node runs, renew it"
            f" with `hivemind admin renew --from {shlex.quote(str(config.data_dir))}`"
        )
    log.warning(
        "log_missing" if lacks_log else "certificate_expired", node=identity.node_id, action="joining again by token"
    )
    if config.cluster_secret is not None:
        join_secret = await _derive_join_secret_in_thread(config.cluster_secret)
        token = await bootstrap_discovery.wait_for_join_token_from_member(config, identity.node_id, join_secret)
    else:
        token = _parse_configured_token(config)
    patience_s = config.restart_grace_s + _LOST_DETECTION_S if lacks_log else 0.0
    return await _join_and_save_identity(
        config, identity.node_id, facts, config.join, token, known=not lacks_log, patience_s=patience_s
    )


async def _verify_start_with_peers(config: DaemonConfig, identity: Identity, boot_id: str, now_s: float) -> None:
    """Contact the known peers to verify that this node may start.

    Raises `StartupError` if this node is a clone, if `join` points to another cluster, or if the certificate only
    appears expired because the clock is wrong.
    """
    addresses, expired = set(config.join), identity.expired(now_s)
    stored = {name: (address, port) for name, address, port in known_peers.load(config.data_dir)}
    others = {address for name, address in stored.items() if name != identity.node_id}
    if expired:
        addresses |= others
    met = await seed_cluster_check.identify_seeds(
        identity, addresses - {(own, config.peer_port) for own in (config.bind, config.advertise)}
    )
    found = {each.node_id: each.address for each in met.values() if each.cluster_id == identity.cluster_id}
    nodes = found | {name: address for name, address in stored.items() if name not in found}
    await cloned_machine_check.refuse_start_if_cloned(
        identity, Claim(boot_id, config.advertise, config.peer_port), config.data_dir, nodes
    )
    if expired and seed_cluster_check.clock_is_ahead(met.values(), now_s):
        raise StartupError(
            f"this machine's clock says {_format_date(now_s)}, but then the certificates of running"
            " members would have expired:"
            " set the clock"
        )
    if config.join:
        try:
            # A stale token may be left in the settings, so check it only if the node knows no other members.
            seed_cluster_check.check_node_is_in_named_cluster(
                identity, met, None if others else config.token, config.data_dir
            )
        except NotAMember as error:
            raise StartupError(f"join: {error}") from error
        if not (met or others or config.token):
            log.warning("join_not_checked", cluster=identity.cluster_id, reason="none of the members in join responds")


def _format_date(time_s: float) -> str:
    return format_utc(time_s)[:10]


async def _bootstrap_or_join(
    config: DaemonConfig,
    facts: NodeFacts,
    *,
    hash_password: Callable[[str], Awaitable[str]],
    announce: Callable[[str], None],
) -> Identity:
    _check_admin_password(config.admin_password)
    node_id = config.name or generate_node_id(socket.gethostname())
    found = partial(_create_cluster, config, node_id, hash_password=hash_password, announce=announce)
    if config.cluster_secret is None:
        if config.join:
            return await _join_and_save_identity(
                config, node_id, facts, config.join, _parse_configured_token(config), known=False
            )
        return await found(join_secret=None)
    join_secret = await _derive_join_secret_in_thread(config.cluster_secret)
    if config.join:
        async with bootstrap_discovery.negotiate_bootstrap(config, node_id, join_secret) as decision:
            match decision:
                case JoinDecision(token, members):
                    others = tuple(seed for seed in config.join if seed not in members)
                    return await _join_and_save_identity(config, node_id, facts, members + others, token, known=False)
                case BootstrapDecision():
                    log.info("founding", reason="the first of join, and most of the others have no cluster either")
    return await found(join_secret=join_secret)


def _check_admin_password(password: str | None) -> None:
    """Raise `StartupError` if the initial admin password is weak."""
    if password == _EXAMPLE_PASSWORD:
        log.warning("admin_password_weak", advice="anybody can guess it: run `hivemind user password admin --own`")
    elif password is not None and (weakness := find_weakness(password, ADMIN)) is not None:
        raise StartupError(f"admin_password: {weakness}")


async def _derive_join_secret_in_thread(cluster_secret: str) -> str:
    return await trio.to_thread.run_sync(derive_join_secret, cluster_secret)


async def _create_cluster(
    config: DaemonConfig,
    node_id: str,
    *,
    join_secret: str | None,
    hash_password: Callable[[str], Awaitable[str]],
    announce: Callable[[str], None],
) -> Identity:
    founding = await init_cluster(
        node_id,
        admin_password=config.admin_password,
        hash_password=hash_password,
        now_s=time.time(),
        network=await _choose_network_ranges(config),
        join_secret=join_secret,
    )
    await trio.to_thread.run_sync(post_join.save, config.data_dir, StartAsFounder(founding.command))
    await trio.to_thread.run_sync(founding.identity.save, config.data_dir)
    log.info("cluster_founded", cluster=founding.identity.cluster_id, node=node_id)
    if config.admin_password is None:
        announce(f"Admin user: {ADMIN}\nAdmin password (shown only now): {founding.admin_password}")
    return founding.identity


async def _choose_network_ranges(config: DaemonConfig) -> Network:
    """Choose the new cluster's IP ranges: the defaults, unless they overlap with this machine's networks."""
    own: tuple[address_ranges.HostNetwork, ...] = ()
    try:
        own = await trio.to_thread.run_sync(netlink_reader.read_own_networks)
    except OverlayError as error:
        log.warning("networks_not_known", reason=str(error))
    try:
        containers, services = address_ranges.choose_ranges(own, config.overlay_range, config.service_range)
    except OverlayError as error:
        raise StartupError(str(error)) from error
    if (containers, services) != (DEFAULT_RANGE, DEFAULT_SERVICE_RANGE):
        log.info("overlay_ranges", containers=containers, services=services)
    return Network(ranges=(containers,), service_range=services, encryption=config.overlay_encryption or Encryption.OFF)


def _parse_configured_token(config: DaemonConfig) -> JoinToken:
    if config.token is None:
        raise StartupError(
            "token: expected a join token (--token or --token-file); `hivemind cluster token` prints it. Or set the"
            " same cluster_secret on all machines"
        )
    try:
        return parse_token(config.token)
    except TokenInvalid as error:
        raise StartupError(str(error)) from error


async def _join_and_save_identity(
    config: DaemonConfig,
    node_id: str,
    facts: NodeFacts,
    members: Sequence[tuple[str, int]],
    token: JoinToken,
    *,
    known: bool,
    patience_s: float = 0.0,
) -> Identity:
    try:
        identity, admission = await join_cluster(node_id, facts, members, token, patience_s=patience_s)
    except JoinRefused as error:
        raise StartupError(str(error)) from error
    if not known:
        steps = StartAsLearner(admission.voters, admission.peers, admission.joined_at)
        await trio.to_thread.run_sync(post_join.save, config.data_dir, steps)
    await trio.to_thread.run_sync(identity.save, config.data_dir)
    return identity
