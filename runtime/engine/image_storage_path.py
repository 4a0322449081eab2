"""Find the directory in which a local container engine stores images and container layers.

With the containerd image store, that is containerd's own directory, which Docker neither moves with `data-root` nor
reports. Sources: Docker, libcontainerd/supervisor/remote_daemon.go; containerd-config.toml(5).
"""

import tomllib
from pathlib import Path

from runtime.engine.base import EngineInfo

_OWN_SOCKET = "/run/docker/containerd/containerd.sock"
"""The default socket of a containerd that Docker starts itself. Docker reports the socket only since version 27."""


def find_image_storage_directory(
    info: EngineInfo, *, config: Path = Path("/etc/containerd/config.toml"), default: Path = Path("/var/lib/containerd")
) -> Path | None:
    """Return the engine's image storage directory.

    If containerd's directory is not used or not visible, returns the engine's `data_root`, or None if that is unknown.

    Args:
        config: the configuration file of the system's containerd.
        default: containerd's directory if its configuration names none.
    """
    if info.has_containerd_store:
        # Docker writes the settings of a containerd that it starts itself beside the socket.
        own_config = Path(info.containerd_socket or _OWN_SOCKET).parent / "containerd.toml"
        root = _read_containerd_root(own_config) or _read_containerd_root(config) or default
        if root.is_dir():
            return root
    return Path(info.data_root) if info.data_root else None


def _read_containerd_root(config: Path) -> Path | None:
    try:
        root = tomllib.loads(config.read_text()).get("root")
    except OSError, ValueError:
        return None
    return Path(root) if isinstance(root, str) and root else None
