"""Derive the argv, environment and user of a process-engine task (a plain process) from its container spec.

The only I/O is reading the system's user database.
"""

import grp
import pwd
import re
import sys
from collections.abc import Iterable, Mapping
from pathlib import Path, PurePosixPath

from msgspec import Struct

from consensus.model.process_engine_support import WHOAMI_IMAGE, is_builtin_image
from runtime.engine.base import HOLDER_IMAGE, ContainerSpec
from runtime.engine.errors import InvalidSpec

_WHOAMI_PROGRAM = str(Path(__file__).with_name("whoami.py"))
_WAIT = ("sleep", "2147483647")
_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_UNSUPPORTED = (
    "read_only", "cap_add", "cap_drop", "privileged", "security_opt", "devices", "cdi_devices", "shm_size_bytes",
    "extra_hosts", "dns", "dns_search", "dns_opt", "sysctls",
)  # fmt: skip


class UserIds(Struct, frozen=True):
    """The ids of a user and a group."""

    uid: int
    gid: int


def build_task_argv(spec: ContainerSpec) -> tuple[str, ...]:
    """Return the program to run and its arguments. Raises InvalidSpec if the spec has no command."""
    if spec.command is None and is_builtin_image(spec.image):
        return (sys.executable, "-S", "-I", _WHOAMI_PROGRAM, *(spec.args or ()))
    if spec.image == HOLDER_IMAGE:
        return _WAIT
    argv = (*(spec.command or ()), *(spec.args or ()))
    if not argv:
        raise InvalidSpec(
            f"{spec.name}: the process engine cannot run the image {spec.image!r} without a command: it has no "
            f"images, it runs programs of this machine. Give a command, use the built-in {WHOAMI_IMAGE}, or "
            "start the daemon with a Docker engine"
        )
    return argv


def list_unsupported_settings(spec: ContainerSpec) -> list[str]:
    """Return the names of the settings in `spec` that the process engine cannot honor.

    They would need a separate root file system or namespaces. `consensus.model.process_engine_support` has the same
    list for the scheduler.
    """
    lacking = [name for name in _UNSUPPORTED if getattr(spec, name)]
    return [*lacking, "network_mode none"] if spec.network == "none" else lacking


def build_task_env(
    spec: ContainerSpec, *, address: str, port_map: Mapping[int, int], root: Path, volumes: Mapping[str, Path]
) -> dict[str, str]:
    """Return the task's complete environment. Nothing is inherited from the daemon.

    The spec's variables take precedence. HIVEMIND_PORT_<container_port> is the actual port to listen on for each of the
    spec's ports, and PORT is the same for the spec's first port. HIVEMIND_VOLUME_<NAME> is a volume's directory, set
    under both the volume's user-facing name and its name in the engine.
    """
    env = {
        "PATH": _PATH,
        "HOME": str(root),
        "HOSTNAME": spec.hostname or spec.name,
        "HIVEMIND_TASK_NAME": spec.name,
        "HIVEMIND_ADDRESS": address,
    }
    if spec.ports:
        env["PORT"] = str(port_map[spec.ports[0].container_port])
    for container_port, port in port_map.items():
        env[f"HIVEMIND_PORT_{container_port}"] = str(port)
    for name, path in volumes.items():
        env["HIVEMIND_VOLUME_" + re.sub(r"[^A-Z0-9]", "_", name.upper())] = str(path)
    return env | dict(spec.env)


def resolve_task_path(root: Path, target: str) -> Path:
    """Map an absolute container path to a path under the task's root. Raises InvalidSpec for `/` or `..`."""
    parts = [part for part in PurePosixPath(target).parts if part != "/"]
    if not parts or ".." in parts:
        raise InvalidSpec(f"not a path inside a container: {target!r}")
    return root.joinpath(*parts)


def resolve_group_ids(groups: Iterable[str]) -> tuple[int, ...]:
    """Resolve group names and numbers to group ids. Raises InvalidSpec for unknown names."""
    return tuple(map(_resolve_group_id, groups))


def _resolve_group_id(group: str) -> int:
    try:
        return int(group) if group.isdecimal() else grp.getgrnam(group).gr_gid
    except KeyError:
        raise InvalidSpec(f"no group {group!r} on this machine") from None


def resolve_user_ids(user: str) -> UserIds:
    """Parse `name`, `uid`, `name:group` or `uid:gid`, as Docker does. Raises InvalidSpec for unknown names."""
    name, _, group = user.partition(":")
    try:
        entry = pwd.getpwuid(int(name)) if name.isdecimal() else pwd.getpwnam(name)
        uid, gid = entry.pw_uid, entry.pw_gid
    except KeyError, OverflowError:
        if not name.isdecimal():
            raise InvalidSpec(f"no user {name!r} on this machine") from None
        uid = gid = int(name)
    return UserIds(uid, _resolve_group_id(group) if group else gid)
