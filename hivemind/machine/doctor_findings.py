"""Turn the measurements of `hivemind doctor` into findings, each with a severity and advice. Does no I/O."""

import re
from collections.abc import Mapping, Sequence
from enum import StrEnum
from ipaddress import ip_address
from itertools import pairwise

from msgspec import Struct

from runtime.engine.system_reserve import CombinedLimits
from runtime.node.disks import DiskSpace
from runtime.volumes.pool.support import PoolSupport

MIN_MEMORY_BYTES = 512 << 20
MIN_MTU = 1280
MIN_DOCKER = (20, 10)
MIN_HAPROXY = (2, 6)
VRRP = (0, "112")
"""The pseudo-port for VRRP, keepalived's IP protocol, which has no port numbers."""
MAX_CLOCK_DIFFERENCE_S = 30.0
_CLOCK_ADVICE = (
    "`apt install systemd-timesyncd`, or another NTP client. Certificates and tokens need a clock that is accurate to"
    " the minute"
)
_IMAGE_BYTES = 1 << 30
SLOW_SYNC_S = 0.02
"""The threshold for a slow disk sync. Every cluster change waits for the disks of a majority of voters."""

Port = tuple[int, str]
"""A port number and its protocol, tcp or udp."""

_DAEMON = "a Hivemind daemon"


class FindingSeverity(StrEnum):
    """The severity of a finding.

    With a PROBLEM, the node cannot run or will misbehave. A NOTE is for the operator to evaluate.
    """

    OK = "ok"
    NOTE = "note"
    PROBLEM = "problem"


class Finding(Struct, frozen=True):
    """The result of one check. `advice` is empty if no action is needed."""

    check: str
    level: FindingSeverity
    text: str
    advice: str = ""


def evaluate_api_tls(setting: str, bind: str, *, has_certificate: bool) -> Finding:
    """Report whether credentials can reach the API unencrypted. `setting` is the value of the `tls` setting."""
    if has_certificate or setting == "auto":
        return Finding("tls", FindingSeverity.OK, "the API accepts only TLS")
    if setting == "required":
        return Finding("tls", FindingSeverity.OK, "the API refuses plain HTTP from other machines")
    if ip_address(bind).is_loopback:
        return Finding("tls", FindingSeverity.OK, "the API listens only on loopback")
    if setting == "off":
        text = "the API does not use TLS: passwords, tokens and secrets travel in clear text"
        return Finding("tls", FindingSeverity.NOTE, text, "remove `tls: off`, and log in again")
    text = "the API supports TLS, but browsers and programs that use http:// send their credentials in clear text"
    return Finding("tls", FindingSeverity.NOTE, text, "once all of them use https://, set `tls: required`")


def evaluate_ports(taken: Mapping[Port, str], wanted: Mapping[Port, str]) -> list[Finding]:
    """Report whether the ports that the daemon needs are free.

    Args:
        taken: maps each unavailable port to the reason why it cannot be bound.
        wanted: maps each required port to the name of its setting.
    """
    if not taken:
        return [Finding("ports", FindingSeverity.OK, f"{format_ports(wanted)} are free")]
    return [
        Finding(
            "ports",
            FindingSeverity.PROBLEM,
            f"{port}/{protocol}: {why}",
            _suggest_port_fix(why, wanted[port, protocol]),
        )
        for (port, protocol), why in taken.items()
    ]


def describe_process(name: str, arguments: Sequence[str]) -> str:
    """Return a process's `name`, or "a Hivemind daemon" if it is one, since that may be named python."""
    is_daemon = any(a.rpartition("/")[2] == "hivemind" and b == "daemon" for a, b in pairwise(arguments))
    return _DAEMON if is_daemon else name


def _suggest_port_fix(why: str, setting: str) -> str:
    if _DAEMON in why:
        return (
            "to check that daemon, give `hivemind doctor` its --data-dir or --config;"
            f" for a second daemon, choose another {setting}"
        )
    if "dockerd" in why:
        return f"Docker Swarm uses this port: `docker swarm leave`, or choose another {setting} on all machines"
    return f"stop that program, or choose another {setting}"


def suggest_engine_fix(problem: str) -> str:
    if "Permission denied" in problem:
        return "run as root"
    if "podman.sock" in problem:
        return "`systemctl enable --now podman.socket`"
    return "`apt install docker.io`, and `systemctl start docker`"


NO_MEMORY_LIMITS = Finding(
    "memory",
    FindingSeverity.NOTE,
    "the engine has no memory controller, so the memory limits of containers and builds are not enforced",
    "add `cgroup_enable=memory` to the kernel's command line (Raspberry Pi OS: /boot/firmware/cmdline.txt), and reboot",
)


def evaluate_engine_version(name: str, version: str) -> Finding:
    numbers = tuple(int(number) for number in re.findall(r"\d+", version)[:2])
    if name == "docker" and numbers and numbers < MIN_DOCKER:
        least = ".".join(map(str, MIN_DOCKER))
        text = f"{name} {version} is too old: expected {least} or newer"
        return Finding("engine", FindingSeverity.PROBLEM, text, "upgrade it, for example with `apt install docker.io`")
    return Finding("engine", FindingSeverity.OK, f"{name} {version}")


def open_files(name: str, version: str, *, has_own_default: bool) -> list[Finding]:
    """Warn about the low open-files limit of containers under Docker 29 and later.

    Docker 29 ships containerd 2.1.5, whose service no longer raises the limit that containers inherit.
    """
    if name != "docker" or has_own_default or tuple(map(int, re.findall(r"\d+", version)[:1])) < (29,):
        return []
    text = f"with Docker {version}, containers may get only 1,024 open files, instead of 1,048,576 with older versions"
    advice = "set `nofile` in `default-ulimits` of /etc/docker/daemon.json, or in the `ulimits` of apps that need more"
    return [Finding("engine", FindingSeverity.NOTE, text, advice)]


def evaluate_docker_snap(data_root: str) -> list[Finding]:
    """Warn if Docker is installed as a snap, which is detected from its data directory `data_root`."""
    if not data_root.startswith("/var/snap/"):
        return []
    text = "Docker is a snap, which cannot mount most paths outside of /home"
    return [Finding("engine", FindingSeverity.NOTE, text, "move its data, and replace it with `apt install docker.io`")]


def evaluate_clock(synchronised: bool | None, ahead_s: Mapping[str, float]) -> Finding:
    """Report whether the machine's clock is accurate.

    Args:
        synchronised: whether the kernel considers the clock synchronised, or None if unknown.
        ahead_s: how many seconds this clock is ahead of other nodes' clocks, by their addresses.
    """
    wrong = {node: seconds for node, seconds in ahead_s.items() if abs(seconds) > MAX_CLOCK_DIFFERENCE_S}
    if wrong:
        node, seconds = max(wrong.items(), key=lambda item: abs(item[1]))
        text = f"it is {abs(seconds):.0f} s {'ahead of' if seconds > 0 else 'behind'} the clock of {node}"
        return Finding("clock", FindingSeverity.PROBLEM, text, _CLOCK_ADVICE)
    if synchronised:
        return Finding("clock", FindingSeverity.OK, "it is synchronised")
    return Finding(
        "clock",
        FindingSeverity.NOTE,
        "the kernel does not know whether it is accurate" if synchronised is None else "it is not synchronised",
        _CLOCK_ADVICE,
    )


def evaluate_free_disk_space(place: str, measured: DiskSpace, other: str) -> Finding:
    """Report a disk's free space. `other` is the advice to give as an alternative to freeing space."""
    # A small disk counts as full only when very little is left, but an image needs more than that.
    room = min(measured.free_to_minimum_ratio, 2 * measured.free / _IMAGE_BYTES)
    if room >= 2:
        return Finding("disk", FindingSeverity.OK, f"{measured} at {place}")
    free = (
        f"{measured.free >> 20} of {measured.total >> 20} MiB free"
        if room < measured.free_to_minimum_ratio
        else str(measured)
    )
    return Finding(
        "disk",
        FindingSeverity.PROBLEM if room < 1 else FindingSeverity.NOTE,
        f"{free} at {place}: a node with a full disk gets no containers",
        f"free some space, or {other}",
    )


def evaluate_fsync_latency(place: str, sync_s: float | None) -> list[Finding]:
    """Report a slow or unwritable disk.

    `sync_s` is the time of a small synced write, or None if writing failed.
    """
    if sync_s is None:
        return [Finding("disk", FindingSeverity.PROBLEM, f"{place} is not writable", "run as root, or set data_dir")]
    if sync_s <= SLOW_SYNC_S:
        return []
    text = f"a write takes {sync_s * 1000:.0f} ms to reach the disk, and so does each change of the cluster"
    return [Finding("disk", FindingSeverity.NOTE, text, "set data_dir to an SSD")]


def evaluate_haproxy(version: str, problem: str = "") -> Finding:
    """Report whether HAProxy is usable.

    `version` is the output of `haproxy -v`, or "" if that command failed, in which case `problem` is the error.
    """
    found = re.search(r"version (\d+)\.(\d+)\S*", version)
    if found is None:
        return Finding(
            "domains", FindingSeverity.NOTE, f"this machine would not serve app domains: {problem or version}"
        )
    if (int(found[1]), int(found[2])) < MIN_HAPROXY:
        needed = ".".join(map(str, MIN_HAPROXY))
        return Finding(
            "domains", FindingSeverity.NOTE, f"HAProxy has {found[0]}", f"domains of apps need {needed} or newer"
        )
    return Finding("domains", FindingSeverity.OK, f"HAProxy, {found[0]}")


def evaluate_keepalived(*, is_installed: bool) -> Finding:
    if is_installed:
        return Finding("addresses", FindingSeverity.OK, "keepalived is installed")
    text = "this machine would hold no floating address on a LAN: keepalived is not installed"
    return Finding("addresses", FindingSeverity.NOTE, text, "`apt install keepalived`")


def evaluate_storage_pool(place: str, support: PoolSupport, *, has_data: bool) -> Finding:
    """Report whether a storage pool can be used. `has_data` says whether one already exists in `place`.

    If none exists, a lack of support only means that some features are unavailable.
    """
    if not support.problem:
        kind = "a directory on btrfs" if support.kind == "path" else "a file on a loop device"
        return Finding(
            "pool", FindingSeverity.OK, f"the storage pool {'is' if has_data else 'would be'} {kind}, in {place}"
        )
    advice = "see `hivemind help storage-pool`"
    if has_data:
        return Finding(
            "pool", FindingSeverity.PROBLEM, f"the storage pool in {place} cannot be used: {support.problem}", advice
        )
    return Finding(
        "pool", FindingSeverity.NOTE, f"no storage pool, so no replicated volumes: {support.problem}", advice
    )


def bridge_filter(*, is_loaded: bool, is_running: bool) -> Finding:
    """Report whether br_netfilter is loaded. If the daemon `is_running`, it has already tried to load it."""
    if is_loaded:
        return Finding("isolation", FindingSeverity.OK, "br_netfilter is loaded; the daemon probes whether rules apply")
    if not is_running:
        return Finding(
            "isolation", FindingSeverity.NOTE, "br_netfilter is not loaded yet; the daemon will try to load it"
        )
    text = "br_netfilter is not loaded: this node starts no containers with networks, policies or isolated tenants"
    return Finding(
        "isolation", FindingSeverity.PROBLEM, text, "`modprobe br_netfilter`, or install a kernel that has it"
    )


def evaluate_git_installed(path: str | None) -> Finding:
    """Report whether git, which pipelines need, is installed. `path` is its location, or None."""
    if path is None:
        return Finding("pipelines", FindingSeverity.NOTE, "this node cannot run them without git", "`apt install git`")
    return Finding("pipelines", FindingSeverity.OK, f"git, {path}")


def evaluate_lego_installed(path: str | None) -> Finding:
    """Report whether lego, which wildcard certificates need, is installed. `path` is its location, or None."""
    if path is None:
        return Finding(
            "wildcards", FindingSeverity.NOTE, "no lego, which only `domains.dns_provider` needs", "`apt install lego`"
        )
    return Finding("wildcards", FindingSeverity.OK, f"lego, {path}")


def evaluate_memory(total_bytes: int) -> Finding:
    if total_bytes >= MIN_MEMORY_BYTES:
        return Finding("memory", FindingSeverity.OK, f"{total_bytes >> 20} MiB")
    return Finding(
        "memory", FindingSeverity.NOTE, f"{total_bytes >> 20} MiB", f"a node needs {MIN_MEMORY_BYTES >> 20} MiB"
    )


def evaluate_oom_protection(score: int) -> Finding:
    """Report whether the daemon is protected from the OOM killer. `score` is its `oom_score_adj`."""
    if score < 0:
        return Finding("oom", FindingSeverity.OK, f"the kernel kills the daemon last (oom_score_adj {score})")
    text = f"the kernel may kill the daemon if memory runs out (oom_score_adj {score})"
    return Finding(
        "oom", FindingSeverity.NOTE, text, "run it as root with CAP_SYS_RESOURCE, or with `OOMScoreAdjust=-900`"
    )


def evaluate_reserved_resources(planned: CombinedLimits, present: CombinedLimits, *, outside: int) -> list[Finding]:
    """Report whether memory and process IDs are reserved for the daemon and the system.

    Args:
        planned: the combined limits for all containers, according to the settings.
        present: the limits that the kernel actually enforces.
        outside: the number of running containers that these limits do not cover.
    """
    advice = "give each app a `memory_limit` and a `pids_limit`"
    found = [
        Finding("reserve", FindingSeverity.NOTE, f"it is not fully reserved: {each}", advice)
        for each in planned.problems
    ]
    if not planned.amounts:
        return found or [
            Finding("reserve", FindingSeverity.NOTE, "it is off: containers may take all memory and process ids")
        ]
    if present.amounts == planned.amounts:
        found.append(Finding("reserve", FindingSeverity.OK, f"containers may use {present} together"))
    elif present.amounts:
        text = f"containers may use {present} together, but the settings say {planned}"
        found.append(
            Finding("reserve", FindingSeverity.NOTE, text, "restart the daemon, and see `reserve_not_kept` in its log")
        )
    elif not outside:
        found.append(Finding("reserve", FindingSeverity.OK, f"the daemon will limit containers to {planned} together"))
    if outside:
        text = f"running containers without the common limits: {outside}"
        advice = "`hivemind app restart` replaces those of older versions; otherwise see `reserve_not_kept` in the log"
        found.append(Finding("reserve", FindingSeverity.NOTE, text, advice))
    return found


def evaluate_mtu(link: str, size: int) -> Finding:
    if size >= MIN_MTU:
        return Finding("mtu", FindingSeverity.OK, f"{size} on {link}")
    text = f"{size} on {link}: too small for IPv6, and for protocols such as QUIC"
    return Finding("mtu", FindingSeverity.NOTE, text, f"raise it to {MIN_MTU}")


def make_missing_address_finding(advertised: str, inner: str) -> Finding:
    """Report that no interface has the advertised address.

    `inner` is the machine's address on its default route.
    """
    text = f"no interface has the address {advertised}, at which other nodes look for this one"
    advice = f"start its VPN, or correct `advertise`; with NAT, forward the node's ports from there to {inner}"
    return Finding("address", FindingSeverity.NOTE, text, advice)


def format_ports(wanted: Mapping[Port, str] | Sequence[Port]) -> str:
    return ", ".join("VRRP" if each == VRRP else f"{each[0]}/{each[1]}" for each in wanted)
