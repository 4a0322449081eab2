"""Sandboxes the Trivy scanner by dropping the daemon's privileges and removing network access."""

import os
import pwd
import shutil
import subprocess
from collections.abc import Mapping
from typing import Any

import trio
from msgspec import Struct, field

_PROBE_TIMEOUT_S = 10.0


class SandboxSettings(Struct, frozen=True):
    """The settings for starting a sandboxed program.

    Attributes:
        prefix: the wrapper command to put before the program's command.
        options: keyword arguments for `subprocess.Popen`.
        problem: why network isolation was requested but is unavailable; otherwise "".
    """

    prefix: tuple[str, ...] = ()
    options: Mapping[str, Any] = field(default_factory=dict)
    problem: str = ""


def get_nobody_ids() -> tuple[int, int]:
    """Return the UID and GID of the unprivileged user `nobody`."""
    try:
        user = pwd.getpwnam("nobody")
    except KeyError:
        return 65534, 65534
    return user.pw_uid, user.pw_gid


def make_unprivileged_sandbox() -> SandboxSettings:
    """Return a sandbox that drops root privileges but keeps network access."""
    if os.geteuid() != 0:
        return SandboxSettings()
    user, group = get_nobody_ids()
    return SandboxSettings(options={"user": user, "group": group, "extra_groups": []})


async def make_offline_sandbox() -> SandboxSettings:
    """Return a sandbox that drops root privileges and, if possible, network access.

    Network isolation is unavailable in some containers, where namespaces cannot be created.
    """
    program = shutil.which("unshare")
    if program is None:
        return _make_fallback_sandbox("the program unshare of util-linux is missing")
    if os.geteuid() == 0:
        user, group = map(str, get_nobody_ids())
        rights: tuple[str, ...] = ("--setgid", group, "--setuid", user)
    else:
        rights = ("--user", "--map-root-user")
    prefix = (program, "--net", *rights, "--")
    with trio.move_on_after(_PROBE_TIMEOUT_S):
        probe = await trio.run_process(
            [*prefix, "true"], stdin=subprocess.DEVNULL, capture_stdout=True, capture_stderr=True, check=False
        )
        if probe.returncode == 0:
            return SandboxSettings(prefix)
        return _make_fallback_sandbox(" ".join(probe.stderr.decode(errors="replace").split()) or "unshare failed")
    return _make_fallback_sandbox("unshare did not respond")


def _make_fallback_sandbox(problem: str) -> SandboxSettings:
    known = make_unprivileged_sandbox()
    return SandboxSettings(known.prefix, known.options, problem)
