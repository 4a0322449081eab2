"""In-memory control files for keepalived, which manages the floating addresses.

They set keepalived's priorities, and record its running configuration for the next daemon. Methods raise OSError.
"""

import os
import time
from collections.abc import Mapping
from pathlib import Path

import msgspec
import structlog
from msgspec import Struct, field

from runtime.addresses import keepalived_config
from runtime.data_mounts.memory_folder import MemoryFolder
from runtime.proxy.haproxy import write_private_file

log = structlog.get_logger()

_RECORD_FILE = "record.json"


class SavedVrrpState(Struct, frozen=True):
    """The state that is saved for the next daemon.

    `instances` holds keepalived's VRRP instances by floating address. `told` holds the source addresses that other
    nodes have reported, by node id and floating address.
    """

    instances: dict[str, keepalived_config.VrrpInstance] = field(default_factory=dict)
    told: dict[str, dict[str, str]] = field(default_factory=dict)


class ControlFiles:
    """Writes keepalived's control files, each only if its content changes.

    The files are described in `vrrp`, except for the `SavedVrrpState` that is saved for the next daemon.
    """

    def __init__(self, folder: MemoryFolder) -> None:
        self._folder = folder
        self.path = folder.path
        self._written: dict[str, str] = {}

    @property
    def is_open(self) -> bool:
        return os.path.exists(self.path / keepalived_config.CHECK_FILE)

    def open(self) -> None:
        if not self.is_open:
            self._folder.open()
            self._written = {}
        self._write(keepalived_config.CHECK_FILE, keepalived_config.CHECK)

    def remove(self) -> None:
        self._folder.remove()

    def renew_daemon_lease(self, lifetime_s: float) -> None:
        """Renew the lease file, so that keepalived's check treats the daemon as alive for `lifetime_s` from now."""
        self._write(keepalived_config.LEASE_FILE, f"{time.clock_gettime(time.CLOCK_BOOTTIME) + lifetime_s:.0f}\n")

    def set_proxy_pid_file(self, pid_file: Path | None) -> None:
        self._write(keepalived_config.PROXY_FILE, "" if pid_file is None else f"{pid_file}\n")

    def set_priority_weights(self, weights: Mapping[str, int]) -> None:
        for address, weight in weights.items():
            self._write(keepalived_config.make_weight_file_name(address), f"{weight:d}\n")

    def save_vrrp_state(self, record: SavedVrrpState) -> None:
        self._write(_RECORD_FILE, msgspec.json.encode(record).decode())

    def load_vrrp_state(self) -> SavedVrrpState:
        try:
            return msgspec.json.decode((self.path / _RECORD_FILE).read_bytes(), type=SavedVrrpState)
        except FileNotFoundError:
            return SavedVrrpState()
        except msgspec.DecodeError as error:
            log.warning("addresses_unknown", reason=str(error))
            return SavedVrrpState()

    def _write(self, name: str, content: str) -> None:
        if self._written.get(name) != content:
            write_private_file(self.path / name, content)
            self._written[name] = content
