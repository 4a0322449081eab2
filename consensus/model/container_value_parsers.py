"""Parsers for container settings with their own syntax, such as devices and capabilities.

The syntax is Docker's. On invalid input, the functions raise a ValueError that describes the expected form.
"""

import re
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Literal

import msgspec
from msgspec import Struct

from consensus.model.address_validation import parse_ip_address
from consensus.model.sizes_and_durations import catch_parse_problems

ALL = "ALL"
CAPABILITIES = frozenset((
    "AUDIT_CONTROL", "AUDIT_READ", "AUDIT_WRITE", "BLOCK_SUSPEND", "BPF", "CHECKPOINT_RESTORE", "CHOWN", "DAC_OVERRIDE",
    "DAC_READ_SEARCH", "FOWNER", "FSETID", "IPC_LOCK", "IPC_OWNER", "KILL", "LEASE", "LINUX_IMMUTABLE", "MAC_ADMIN",
    "MAC_OVERRIDE", "MKNOD", "NET_ADMIN", "NET_BIND_SERVICE", "NET_BROADCAST", "NET_RAW", "PERFMON", "SETFCAP",
    "SETGID", "SETPCAP", "SETUID", "SYSLOG", "SYS_ADMIN", "SYS_BOOT", "SYS_CHROOT", "SYS_MODULE", "SYS_NICE",
    "SYS_PACCT", "SYS_PTRACE", "SYS_RAWIO", "SYS_RESOURCE", "SYS_TIME", "SYS_TTY_CONFIG", "WAKE_ALARM",
))  # fmt: skip
"""The Linux capabilities from capabilities(7), without the prefix ``CAP_``."""
ULIMITS = frozenset((
    "core", "cpu", "data", "fsize", "locks", "memlock", "msgqueue", "nice", "nofile", "nproc", "rss", "rtprio",
    "rttime", "sigpending", "stack",
))  # fmt: skip
"""The limits of setrlimit(2) that Docker knows."""
HOST_GATEWAY = "host-gateway"
_IPC_SYSCTLS = (
    "kernel.msgmax", "kernel.msgmnb", "kernel.msgmni", "kernel.sem",
    "kernel.shm_rmid_forced", "kernel.shmall", "kernel.shmmax", "kernel.shmmni",
)  # fmt: skip
_DEVICE_PERMISSIONS = re.compile(r"(?!.*(.).*\1)[rwm]{1,3}")
_USER = re.compile(r"[^\s:\0]+(:[^\s:\0]+)?")
_GROUP = re.compile(r"[^\s:\0]+")
_HOST_NAME = re.compile(r"[a-zA-Z0-9_]([a-zA-Z0-9_.-]{0,251}[a-zA-Z0-9_])?")
_RESOLVER_OPTION = re.compile(r"[a-z0-9-]+(:[0-9]+)?")
_SYSCTL = re.compile(r"[a-zA-Z0-9_-]+(\.[a-zA-Z0-9_-]+)+")


class Device(Struct, frozen=True):
    """A host device mapped into a container. `permissions` combines r (read), w (write) and m (mknod)."""

    host_path: str
    container_path: str
    permissions: str = "rwm"


def normalize_capability(text: str) -> str:
    """Normalize a capability name, or ALL: ``net_admin`` and ``CAP_NET_ADMIN`` both become NET_ADMIN."""
    name = text.strip().upper().removeprefix("CAP_")
    if name != ALL and name not in CAPABILITIES:
        raise ValueError(f"expected a capability such as NET_ADMIN, or ALL, got {text!r}")
    return name


def parse_device(text: str) -> Device:
    """Parse ``/dev/fuse``, ``/dev/ttyUSB0:/dev/modem`` or ``/dev/ttyUSB0:/dev/modem:rw``."""
    paths, permissions = text.split(":"), "rwm"
    if len(paths) > 1 and _DEVICE_PERMISSIONS.fullmatch(paths[-1]):
        *paths, permissions = paths
    if len(paths) > 2 or not all(path.startswith("/") for path in paths):
        raise ValueError(f"expected a device such as /dev/fuse or /dev/ttyUSB0:/dev/modem:rw, got {text!r}")
    return Device(paths[0], paths[-1], permissions)


def validate_ulimit_name(text: str) -> str:
    if text not in ULIMITS:
        raise ValueError(f"expected one of {', '.join(sorted(ULIMITS))}, got {text!r}")
    return text


def user(text: str) -> str:
    """Validate a user name or ID, optionally followed by ``:GROUP``."""
    return _require_match(_USER, text, "a user such as 999, 999:999 or postgres")


def validate_group(value: int | str) -> str:
    return _require_match(_GROUP, str(value), "the name or number of a group")


def host_name(text: str) -> str:
    return _require_match(_HOST_NAME, text, "a host name")


def host_address(text: str) -> str:
    """Validate an IP address for /etc/hosts, or the value HOST_GATEWAY."""
    return text if text == HOST_GATEWAY else _require_ip_address(text, f"an IP address or {HOST_GATEWAY}")


def resolver(text: str) -> str:
    return _require_ip_address(text, "the IP address of a DNS server")


def search_domain(text: str) -> str:
    """Validate a DNS search domain, or ``.`` for none."""
    return text if text == "." else _require_match(_HOST_NAME, text.rstrip("."), "a domain")


def resolver_option(text: str) -> str:
    return _require_match(_RESOLVER_OPTION, text, "an option of resolv.conf such as ndots:2")


def get_sysctl_namespace(name: str) -> Literal["network", "ipc"]:
    """Return the Linux namespace that a sysctl belongs to. Raises ValueError for node-wide sysctls."""
    if _SYSCTL.fullmatch(name):
        if name.startswith("net."):
            return "network"
        if name in _IPC_SYSCTLS or name.startswith("fs.mqueue."):
            return "ipc"
    raise ValueError(
        f"expected a parameter that each container can have for itself (net.*, fs.mqueue.*,"
        f" {', '.join(_IPC_SYSCTLS)}), got {name!r}"
    )


def parse_security_option(text: str) -> tuple[str, str]:
    """Parse a ``docker run --security-opt`` option into (name, value). The separator is ``=`` or ``:``."""
    name, _, value = re.sub("[:=]", "\0", text, count=1).partition("\0")
    match name:
        case "no-new-privileges" if value in ("", "true", "false"):
            return name, value or "true"
        case "seccomp" if value == "unconfined" or _is_json_object(value):
            return name, value
        case "systempaths" if value == "unconfined":
            return name, value
        case "apparmor" | "label" if value:
            return name, value
        case "seccomp":
            raise ValueError(f"expected seccomp=unconfined, or seccomp= with the profile itself in JSON, got {text!r}")
    raise ValueError(
        f"expected no-new-privileges, seccomp=…, apparmor=…, label=… or systempaths=unconfined, got {text[:40]!r}"
    )


def _is_json_object(text: str) -> bool:
    try:
        return isinstance(msgspec.json.decode(text), dict)
    except msgspec.DecodeError:
        return False


def _require_match(pattern: re.Pattern[str], text: str, expected: str) -> str:
    if not pattern.fullmatch(text):
        raise ValueError(f"expected {expected}, got {text!r}")
    return text


def _require_ip_address(text: str, expected: str) -> str:
    try:
        return str(parse_ip_address(text))
    except ValueError:
        raise ValueError(f"expected {expected}, got {text!r}") from None


def list_item_parse_problems(
    path: str, parse: Callable[[Any], object], values: Iterable[object]
) -> Iterator[tuple[str, str]]:
    """Yield an error at ``path[i]`` for each of the `values` that `parse` rejects."""
    for i, value in enumerate(values):
        yield from catch_parse_problems(f"{path}[{i}]", parse, value)
