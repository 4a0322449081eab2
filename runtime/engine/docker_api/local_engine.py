"""Detect whether Docker or Podman is installed on this machine, and find its socket."""

import os
import shutil
from typing import Literal

DOCKER_SOCKET = "/var/run/docker.sock"
PODMAN_SOCKET = "/run/podman/podman.sock"
"""The socket of rootful Podman, opened by the systemd unit `podman.socket`."""


def find_installed_engine() -> Literal["docker", "podman"] | None:
    """Return which engine is installed, whether it is running or not. Docker takes precedence over Podman."""
    path = f"{os.environ.get('PATH', '')}:/usr/sbin:/sbin"
    if shutil.which("dockerd", path=path):
        return "docker"
    return "podman" if shutil.which("podman", path=path) else None


def find_local_socket_url() -> str:
    """Return the URL of Docker's socket or, for root on a machine that has only Podman, of Podman's socket."""
    is_podman = os.geteuid() == 0 and not os.path.exists(DOCKER_SOCKET) and find_installed_engine() == "podman"
    return f"unix://{PODMAN_SOCKET if is_podman else DOCKER_SOCKET}"
