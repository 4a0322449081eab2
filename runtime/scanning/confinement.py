"""Takes rights away from Trivy: those of the daemon, and the network."""

from __future__ import annotations

import os
import pwd
import shutil
import subprocess
from collections.abc import Mapping
from typing import Any

import trio
from msgspec import Struct, field

_PROBE_TIMEOUT_S = 10.0


class Confinement(Struct, frozen=True):
    """How to start a program.

    Attributes:
        prefix: the command before that of the program.
        options: arguments of `subprocess.Popen`.
        problem: why the program has a network although it needs none; "" if it has none.
    """

    prefix: tuple[str, ...] = ()
    options: Mapping[str, Any] = field(default_factory=dict)
    problem: str = ""


def nobody() -> tuple[int, int]:
    """The ids of the user and the group without rights."""
    try:
        user = pwd.getpwnam("nobody")
    except KeyError:
        return 65534, 65534
    return user.pw_uid, user.pw_gid


def unprivileged() -> Confinement:
    """Without the rights of root, but with the network."""
    if os.geteuid() != 0:
        return Confinement()
    user, group = nobody()
    return Confinement(options={"user": user, "group": group, "extra_groups": []})


async def offline() -> Confinement:
    """Also without a network, as far as this machine allows that: in some containers, no namespaces can be made."""
    program = shutil.which("unshare")
    if program is None:
        return _with_network("the program unshare of util-linux is missing")
    if os.geteuid() == 0:
        user, group = map(str, nobody())
        rights: tuple[str, ...] = ("--setgid", group, "--setuid", user)
    else:
        rights = ("--user", "--map-root-user")
    prefix = (program, "--net", *rights, "--")
    with trio.move_on_after(_PROBE_TIMEOUT_S):
        probe = await trio.run_process(
            [*prefix, "true"], stdin=subprocess.DEVNULL, capture_stdout=True, capture_stderr=True, check=False
        )
        if probe.returncode == 0:
            return Confinement(prefix)
        return _with_network(" ".join(probe.stderr.decode(errors="replace").split()) or "unshare failed")
    return _with_network("unshare did not respond")


def _with_network(problem: str) -> Confinement:
    known = unprivileged()
    return Confinement(known.prefix, known.options, problem)
