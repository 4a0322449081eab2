"""Run the read-only checks of `hivemind doctor` on this machine, with or without a running daemon."""

import errno
import json
import os
import socket
import ssl
import statistics
import subprocess
import tempfile
import time
from email.utils import parsedate_to_datetime
from functools import partial
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path

import psutil
import trio

from consensus.model.overlay_network import OPEN_ROUTING_ADVICE, OPEN_ROUTING_PROBLEM, Encryption, OverlayMode
from hivemind.config import DaemonConfig
from hivemind.machine import daemon_protection_check, doctor_findings, python_check
from hivemind.machine.doctor_findings import Finding, FindingSeverity, Port
from hivemind.machine.firewall import inspection
from hivemind.machine.firewall.inspection import find_command_path
from hivemind.node.host.lockfile import find_daemon_pid
from hivemind.peer.join_client import identify_peer
from hivemind.peer.shared_secret_auth import NO_CLUSTER_ID
from hivemind.system.advertise_address import find_interface_with_address, own_address
from runtime.engine.base import EngineInfo
from runtime.engine.docker.engine import DockerEngine
from runtime.engine.docker_api import Docker
from runtime.engine.errors import EngineError
from runtime.engine.image_storage_path import find_image_storage_directory
from runtime.network.nft import bridge_probe
from runtime.network.overlay import wireguard
from runtime.network.overlay.errors import OverlayError
from runtime.network.overlay.mode_selection import choose_overlay_mode
from runtime.network.overlay.open_routing import FileDecisionStore
from runtime.network.overlay.setup_lock import OverlayLock
from runtime.node import disks
from runtime.node.time_service import is_clock_synchronised
from runtime.peers.errors import PeerError
from runtime.proxy.haproxy import ProxyError, find_haproxy_binary
from runtime.volumes.pool import support
from runtime.volumes.pool.location import get_configured_pool_directory, pool_may_exist

_SYNC_SAMPLE_COUNT = 9
_RESPONSE_TIMEOUT_S = 2.0

_DOCKER_SETTINGS = Path("/etc/docker/daemon.json")


async def run_all_checks(config: DaemonConfig) -> list[Finding]:
    running = await trio.to_thread.run_sync(find_daemon_pid, config.data_dir)
    engine_findings, docker = await _check_engine(config)
    overlay = await _check_overlay(config, docker, running=running is not None)
    has_overlay = bool(docker) and config.overlay is not OverlayMode.OFF
    return [
        *(
            _make_daemon_running_finding(running)
            if running is not None
            else await trio.to_thread.run_sync(_check_ports_are_free, config)
        ),
        doctor_findings.evaluate_api_tls(config.tls, config.bind, has_certificate=config.tls_cert is not None),
        *engine_findings,
        *overlay,
        *_check_bridge_netfilter(config, docker, running=running is not None),
        *await trio.to_thread.run_sync(partial(inspection.check_firewall, config, has_overlay=has_overlay)),
        *(await _check_open_routing(config) if has_overlay else ()),
        await trio.to_thread.run_sync(_check_haproxy),
        doctor_findings.evaluate_keepalived(is_installed=find_command_path("keepalived") is not None),
        doctor_findings.evaluate_lego_installed(find_command_path("lego")),
        *([doctor_findings.evaluate_git_installed(find_command_path("git"))] if docker else ()),
        *await trio.to_thread.run_sync(python_check.check_python),
        doctor_findings.evaluate_clock(
            await trio.to_thread.run_sync(is_clock_synchronised), await _measure_clock_offsets(config)
        ),
        *_check_advertised_address(config),
        *await trio.to_thread.run_sync(_check_disk, config.data_dir),
        await trio.to_thread.run_sync(_check_storage_pool, config, docker),
        doctor_findings.evaluate_memory(psutil.virtual_memory().total),
        *await daemon_protection_check.check_daemon_protection(config, docker, running),
        *await _check_join_addresses(config),
    ]


def _make_daemon_running_finding(pid: int) -> list[Finding]:
    return [Finding("ports", FindingSeverity.OK, f"the daemon runs (pid {pid})")]


def _check_ports_are_free(config: DaemonConfig) -> list[Finding]:
    wanted: dict[Port, str] = {
        (config.api_port, "tcp"): "api_port",
        (config.peer_port, "tcp"): "peer_port",
        (config.peer_port, "udp"): "peer_port",
    }
    taken = {}
    for port, protocol in wanted:
        reason = _explain_port_unavailable(config.bind, port, protocol)
        if reason is not None:
            taken[port, protocol] = reason
    return doctor_findings.evaluate_ports(taken, wanted)


def _explain_port_unavailable(bind: str, port: int, protocol: str) -> str | None:
    """Return why the port cannot be bound, or None if it can."""
    family = socket.AF_INET6 if ":" in bind else socket.AF_INET
    with socket.socket(family, socket.SOCK_STREAM if protocol == "tcp" else socket.SOCK_DGRAM) as probe:
        if protocol == "tcp":
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((bind, port))
            if protocol == "tcp":
                probe.listen(1)
        except OSError as error:
            owner = _describe_port_owner(bind, port, protocol) if error.errno == errno.EADDRINUSE else ""
            return f"{os.strerror(error.errno or 0).lower()}{owner}"
    return None


def _describe_port_owner(bind: str, port: int, protocol: str) -> str:
    everywhere = ("0.0.0.0", "::")
    for connection in psutil.net_connections(protocol):
        if not connection.laddr or connection.laddr.port != port or connection.raddr or not connection.pid:
            continue
        if bind in everywhere or connection.laddr.ip in (bind, *everywhere):
            try:
                process = psutil.Process(connection.pid)
                return (
                    f", by {doctor_findings.describe_process(process.name(), process.cmdline())} (pid {connection.pid})"
                )
            except psutil.NoSuchProcess, psutil.AccessDenied:
                return ""
    return ""


async def _check_engine(config: DaemonConfig) -> tuple[list[Finding], str]:
    """Check the container engine, and return the findings and Docker's address.

    The address is "" if Docker is unused or unreachable.
    """
    if config.runtime == "process":
        return [
            Finding("engine", FindingSeverity.OK, "process: commands run on the machine itself, without containers")
        ], ""
    engine = DockerEngine(Docker(config.docker_host))
    try:
        await engine.ping()
        info = await engine.info()
    except EngineError as error:
        level = FindingSeverity.PROBLEM if config.runtime == "docker" or config.docker_host else FindingSeverity.NOTE
        rest = (
            "" if level is FindingSeverity.PROBLEM else ". Without Docker, a new node runs commands without containers"
        )
        return [Finding("engine", level, f"{error}{rest}", doctor_findings.suggest_engine_fix(str(error)))], ""
    else:
        found = [
            doctor_findings.evaluate_engine_version(info.name, info.version),
            *doctor_findings.evaluate_docker_snap(info.data_root),
        ]
        found += doctor_findings.open_files(info.name, info.version, has_own_default=_has_docker_nofile_ulimit())
        memory = [] if info.limits_memory else [doctor_findings.NO_MEMORY_LIMITS]
        return [*found, *memory, *_check_engine_disks(info)], engine.networks.host
    finally:
        await engine.aclose()


def _has_docker_nofile_ulimit() -> bool:
    try:
        return "nofile" in json.loads(_DOCKER_SETTINGS.read_bytes())["default-ulimits"]
    except OSError, ValueError, KeyError, TypeError:
        return False


async def _check_overlay(config: DaemonConfig, docker_host: str, *, running: bool) -> list[Finding]:
    if running:
        return [Finding("overlay", FindingSeverity.OK, "`hivemind overlay ls` shows its state")]
    if not docker_host or config.overlay is OverlayMode.OFF:
        return []
    claim = OverlayLock()
    try:
        chosen = await choose_overlay_mode(
            config.overlay, engine="docker", docker_host=docker_host, advertise=config.advertise, claim=claim
        )
    finally:
        claim.release()
    if chosen.mode is OverlayMode.OFF:
        text = f"containers would not reach those of other machines: {chosen.reason}"
        return [Finding("overlay", FindingSeverity.PROBLEM, text, "correct this, or set `overlay: off`")]
    missing = [
        command for command in ("nft", "iptables-save", "iptables-restore") if find_command_path(command) is None
    ]
    found = [
        Finding(
            "kernel",
            FindingSeverity.PROBLEM,
            f"missing: the commands {', '.join(missing)}",
            "`apt install nftables iptables`",
        )
        if missing
        else Finding("kernel", FindingSeverity.OK, f"{os.uname().release}, with nft and iptables")
    ]
    if config.overlay_encryption is Encryption.WIREGUARD:
        capability = await wireguard.detect_capability()
        level, advice = (
            (FindingSeverity.OK, "")
            if capability.available
            else (FindingSeverity.PROBLEM, "`apt install wireguard-tools`")
        )
        found.append(Finding("wireguard", level, capability.detail, advice))
    return found


def _check_bridge_netfilter(config: DaemonConfig, docker_host: str, *, running: bool) -> list[Finding]:
    if not docker_host or config.overlay is OverlayMode.OFF:
        return []
    return [doctor_findings.bridge_filter(is_loaded=bridge_probe.SETTINGS.exists(), is_running=running)]


async def _check_open_routing(config: DaemonConfig) -> list[Finding]:
    """Check whether this node has kept its containers open to other machines since its upgrade."""
    try:
        decision = await FileDecisionStore(config.data_dir).load()
    except OverlayError as error:
        return [Finding("routing", FindingSeverity.NOTE, f"cannot tell whether unpublished ports are closed: {error}")]
    if decision is None or not decision.open_versions:
        return []
    return [Finding("routing", FindingSeverity.PROBLEM, OPEN_ROUTING_PROBLEM, OPEN_ROUTING_ADVICE)]


def _check_haproxy() -> Finding:
    """Check that HAProxy, which serves the domains of apps, is installed."""
    try:
        version = subprocess.run([find_haproxy_binary(), "-v"], capture_output=True, text=True, check=True).stdout
    except (ProxyError, subprocess.CalledProcessError) as error:
        return doctor_findings.evaluate_haproxy("", str(error))
    return doctor_findings.evaluate_haproxy(version)


async def _measure_clock_offsets(config: DaemonConfig) -> dict[str, float]:
    """Return how many seconds this clock is ahead of each node in `join`, using the Date headers of their APIs."""
    ahead_s: dict[str, float] = {}

    async def compare(host: str) -> None:
        seconds = await trio.to_thread.run_sync(partial(_measure_clock_offset_s, host, config), abandon_on_cancel=True)
        if seconds is not None:
            ahead_s[host] = seconds

    async with trio.open_nursery() as nursery:
        for host in {host for host, _ in config.join} - {config.advertise, config.bind}:
            nursery.start_soon(compare, host)
    return ahead_s


def _measure_clock_offset_s(host: str, config: DaemonConfig) -> float | None:
    """Return how many seconds this clock is ahead of the host's, or None if its API does not respond."""
    connection = HTTPConnection(host, config.api_port, timeout=_RESPONSE_TIMEOUT_S)
    if config.public_scheme == "https":
        # Skip verification: only the time is read, and a wrong clock would make certificates look invalid.
        context = ssl._create_unverified_context()
        connection = HTTPSConnection(host, config.api_port, timeout=_RESPONSE_TIMEOUT_S, context=context)
    try:
        connection.request("HEAD", "/")
        date = connection.getresponse().getheader("Date")
        return None if date is None else time.time() - parsedate_to_datetime(date).timestamp()
    except OSError, HTTPException, ValueError:
        return None
    finally:
        connection.close()


def _check_advertised_address(config: DaemonConfig) -> list[Finding]:
    """Check that an interface has the advertised address, and check its MTU."""
    link, inner = find_interface_with_address(config.advertise), own_address(config.bind)
    found = [] if link else [doctor_findings.make_missing_address_finding(config.advertise, inner)]
    if link := link or find_interface_with_address(inner):
        found.append(doctor_findings.evaluate_mtu(link, psutil.net_if_stats()[link].mtu))
    return found


def _check_disk(data_dir: Path) -> list[Finding]:
    place = next(folder for folder in (data_dir.absolute(), *data_dir.absolute().parents) if folder.is_dir())
    disk = disks.measure_disk(place)
    return [
        doctor_findings.evaluate_free_disk_space(str(place), disk, "set data_dir to a larger disk"),
        *doctor_findings.evaluate_fsync_latency(str(place), _measure_fsync_latency_s(place)),
    ]


def _check_storage_pool(config: DaemonConfig, docker_host: str) -> Finding:
    directory = get_configured_pool_directory(config.data_dir, config.pool_dir)
    # Only root can inspect the storage pool of root's daemon.
    has_data = os.geteuid() == 0 and pool_may_exist(directory)
    return doctor_findings.evaluate_storage_pool(
        str(directory), support.detect_support(directory, docker_host), has_data=has_data
    )


def _check_engine_disks(info: EngineInfo) -> list[Finding]:
    """Check the disks that hold the engine's data and images, if they are local and accessible to this user."""
    advice = {info.data_root: "move the engine's data to a larger disk"}
    images = find_image_storage_directory(info)
    if images is not None and not images.is_relative_to(info.data_root):
        advice[str(images)] = "move the images to a larger disk, by `root` in /etc/containerd/config.toml"
    return [
        doctor_findings.evaluate_free_disk_space(place, disks.measure_disk(Path(place)), other)
        for place, other in advice.items()
        if os.access(place, os.X_OK)
    ]


def _measure_fsync_latency_s(folder: Path) -> float | None:
    """Measure the median time of a small synced write, in seconds. Return None if `folder` is not writable."""
    times = []
    try:
        with tempfile.TemporaryFile(dir=folder) as file:
            for _ in range(_SYNC_SAMPLE_COUNT):
                start_s = time.perf_counter()
                file.write(bytes(4096))
                file.flush()
                os.fdatasync(file.fileno())
                times.append(time.perf_counter() - start_s)
    except OSError:
        return None
    return statistics.median(times)


async def _check_join_addresses(config: DaemonConfig) -> list[Finding]:
    """Check which nodes respond at the `join` addresses."""
    found: dict[tuple[str, int], Finding] = {}

    async def ask(seed: tuple[str, int]) -> None:
        where = f"{seed[0]}:{seed[1]}"
        try:
            met = await identify_peer(seed, node_id=config.name or "doctor")
        except PeerError as error:
            advice = "start its daemon; if it runs, open its firewall for 7946/tcp and 7946/udp"
            reason = str(error).replace(f"{where}: cannot connect to {where}", f"cannot connect to {where}")
            found[seed] = Finding("join", FindingSeverity.NOTE, reason, advice.replace("7946", str(seed[1])))
        else:
            cluster = "no cluster yet" if met.cluster_id == NO_CLUSTER_ID else f"cluster {met.cluster_id}"
            found[seed] = Finding("join", FindingSeverity.OK, f"{where} is {met.node_id}, of {cluster}")

    own = {(address, config.peer_port) for address in (config.advertise, config.bind)}
    async with trio.open_nursery() as nursery:
        for seed in {*config.join} - own:
            nursery.start_soon(ask, seed)
    return [found[seed] for seed in sorted(found)]
