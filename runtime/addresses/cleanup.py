"""Cleans up the keepalived process, floating addresses and files that a node's daemon leaves behind.

Other programs on the machine can use this module after the daemon has exited.
"""

from __future__ import annotations

from collections.abc import Collection

import trio

from runtime.addresses import kernel
from runtime.addresses.controls import ControlFiles
from runtime.addresses.keepalived import Keepalived
from runtime.data_mounts.memory_folder import MemoryFolder, node_memory_folder


def find_folder(cluster_id: str, node_id: str) -> MemoryFolder:
    return node_memory_folder(cluster_id, f"addresses-{node_id}")


async def release_addresses(keepalived: Keepalived, addresses: Collection[str]) -> list[kernel.OwnAddress]:
    """Stop keepalived, then remove and return any of `addresses` that it left behind. Raises OSError."""
    await keepalived.stop()
    own = await trio.to_thread.run_sync(kernel.read_addresses)
    orphans = [each for each in own if each.ip in addresses and each.is_single and each.interface != kernel.LOOPBACK]
    for each in orphans:
        await trio.to_thread.run_sync(kernel.remove_address, each.ip, each.interface)
    return orphans


async def remove_all(folder: MemoryFolder) -> None:
    """Remove keepalived, its addresses and its files, after the daemon has exited permanently. Raises OSError."""
    controls = ControlFiles(folder)
    if controls.is_open:
        await release_addresses(Keepalived(folder.path), controls.load().instances)
        controls.remove()
