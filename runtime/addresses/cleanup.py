"""Cleans up the keepalived process, floating addresses and files that a node's daemon leaves behind.

Other programs on the machine can use this module after the daemon has exited.
"""

from collections.abc import Collection

import trio

from runtime.addresses import interface_addresses
from runtime.addresses.control_files import ControlFiles
from runtime.addresses.keepalived import Keepalived
from runtime.data_mounts.memory_folder import MemoryFolder, node_memory_folder


def get_address_state_folder(cluster_id: str, node_id: str) -> MemoryFolder:
    return node_memory_folder(cluster_id, f"addresses-{node_id}")


async def stop_keepalived_and_drop_addresses(
    keepalived: Keepalived, addresses: Collection[str]
) -> list[interface_addresses.InterfaceAddress]:
    """Stop keepalived, then remove and return any of `addresses` that it left behind. Raises OSError."""
    await keepalived.stop()
    own = await trio.to_thread.run_sync(interface_addresses.read_addresses)
    orphans = [
        each
        for each in own
        if each.ip in addresses and each.is_host_address and each.interface != interface_addresses.LOOPBACK
    ]
    for each in orphans:
        await trio.to_thread.run_sync(interface_addresses.remove_address, each.ip, each.interface)
    return orphans


async def remove_all(folder: MemoryFolder) -> None:
    """Remove keepalived, its addresses and its files, after the daemon has exited permanently. Raises OSError."""
    controls = ControlFiles(folder)
    if controls.is_open:
        await stop_keepalived_and_drop_addresses(Keepalived(folder.path), controls.load_vrrp_state().instances)
        controls.remove()
