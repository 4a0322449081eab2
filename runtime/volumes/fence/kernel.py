"""Implements fences, which block a volume writer's traffic, with nftables in container network namespaces."""

import os
import secrets
import socket
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from runtime.engine.base import ContainerState
from runtime.network.namespaces import run_in_netns_of, run_in_new_netns
from runtime.network.netlink_dump import dump_over_socket
from runtime.network.nft import netlink
from runtime.network.nft.errors import NftError
from runtime.volumes.fence import rules
from runtime.volumes.fence.interface import EnforcedFence, FenceError, LeaseTimer

_THREAD = Path("/proc/thread-self")
_NUMBERS = 2**32


class NftFence:
    """A `Fence` implemented with nftables.

    `kernel` is a netlink socket in the fence's network namespace, and keeps that namespace alive.
    """

    def __init__(self, kernel: socket.socket) -> None:
        self._kernel = kernel
        # Start at a random number, so that a new timer is not mistaken for an earlier daemon's last timer.
        self._number = secrets.randbelow(_NUMBERS)

    def read(self) -> EnforcedFence:
        with _translate_errors():
            ends_at_s = rules.decode_end(dump_over_socket(self._kernel, *rules.GET_RULES))
            return EnforcedFence(self._read_volumes(), max(0.0, ends_at_s - time.time()))

    def start_timer(self, length_s: float) -> LeaseTimer:
        self._number = (self._number + 1) % _NUMBERS
        timer = LeaseTimer(self._number, time.time() + length_s)
        with _translate_errors():
            netlink.send_transaction(self._kernel, rules.encode_timer_start(timer, length_s))
        return timer

    def enforce(self, volumes: frozenset[str], timer: LeaseTimer | None) -> None:
        with _translate_errors():
            netlink.send_transaction(self._kernel, rules.encode_fence(volumes, timer, self._read_volumes()))

    def lift(self) -> None:
        with _translate_errors():
            netlink.send_transaction(self._kernel, rules.encode_fence_removal())

    def release(self) -> None:
        self._kernel.close()

    def _read_volumes(self) -> frozenset[str]:
        return rules.decode_volumes(dump_over_socket(self._kernel, *rules.GET_CHAINS))


class LinuxKernel:
    """The Linux implementation of `Kernel`."""

    def check_support(self) -> None:
        with _translate_errors(), closing(run_in_new_netns(netlink.open_socket)) as kernel:
            fence = NftFence(kernel)
            fence.enforce(frozenset({"check"}), fence.start_timer(1.0))

    def identify_network(self, container: ContainerState) -> int:
        process = Path(f"/proc/{container.pid}")
        unseen = FenceError(f"the daemon does not see the process of {container.name}")
        try:
            with _translate_errors(FileNotFoundError, ProcessLookupError):
                network = _get_netns_inode(process)
                parent = (process / "stat").read_bytes().rpartition(b")")[2].split()[1].decode()
                # The PID may belong to another machine or PID namespace, or may have been reused.
                if container.engine_id.encode() not in (process / "cgroup").read_bytes():
                    raise unseen
                if network in (_get_netns_inode(_THREAD), _get_netns_inode(Path("/proc", parent))):
                    raise FenceError(f"{container.name} has the host's network")
        except (FileNotFoundError, ProcessLookupError) as error:
            raise unseen from error
        return network

    def open(self, container: ContainerState, network: int) -> NftFence:
        def open_socket() -> socket.socket:
            if _get_netns_inode(_THREAD) != network:
                raise ProcessLookupError(0, "the container has exited")
            return netlink.open_socket()

        assert container.pid is not None
        with _translate_errors():
            return NftFence(run_in_netns_of(container.pid, open_socket))


def _get_netns_inode(process: Path) -> int:
    return os.stat(process / "ns/net").st_ino


@contextmanager
def _translate_errors(*unchanged: type[OSError]) -> Iterator[None]:
    try:
        yield
    except unchanged:
        raise
    except PermissionError as error:
        raise FenceError("the daemon may not enter the networks of containers: it must run as root") from error
    except OSError as error:
        raise FenceError(f"the kernel's nftables are not available: {error.strerror}") from error
    except NftError as error:
        raise FenceError(f"{error}; fences need nftables, and Linux 5.4 or later") from error
