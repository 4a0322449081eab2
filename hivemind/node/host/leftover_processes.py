"""Stops HAProxy and keepalived processes left on this machine by an earlier node, before a new node starts.

Both deliberately outlive their daemon, and would keep holding the domains' ports and the floating IP addresses.
"""

import time
from pathlib import Path

import structlog
import trio

from hivemind.node.host.lockfile import find_daemon_pid
from runtime.addresses import cleanup, keepalived_config
from runtime.data_mounts.memory_folder import MemoryFolder, default_path, node_memory_folder
from runtime.proxy.haproxy import Haproxy

log = structlog.get_logger()

_LEASE_ABANDONED_S = 10.0
"""A lease file older than this is abandoned: a running daemon rewrites its address lease every second."""


async def stop_leftover_processes(data_dir: Path, cluster_id: str, node_id: str, previous_cluster: str) -> None:
    """Stop the proxy and address processes of nodes that this node replaces.

    These are the nodes that used `data_dir` before and, if `previous_cluster` is given, that cluster's stopped nodes.
    Other nodes on this machine may only be restarting, so their processes are left alone. Errors are logged.
    """
    own = node_memory_folder(cluster_id, f"proxy-{node_id}").path
    try:
        for folder in await trio.to_thread.run_sync(_list_tmpfs_folders, "????????????-proxy-*"):
            cluster, _, name = folder.name.split("-", 2)
            proxy = Haproxy(folder, Path())
            requests = None if folder == own else proxy.find_access_log_path()
            if requests is not None and _is_replaced_nodes_proxy(
                requests, data_dir, is_restored=cluster == previous_cluster[:12]
            ):
                log.info("earlier_node_ended", cluster=cluster, node=name)
                await cleanup.remove_all(cleanup.get_address_state_folder(cluster, name))
                await proxy.stop(at_once=True)
                await trio.to_thread.run_sync(MemoryFolder(folder).remove)
        pattern = f"{previous_cluster[:12]}-addresses-*"
        for folder in await trio.to_thread.run_sync(_list_tmpfs_folders, pattern) if previous_cluster else ():
            if await trio.to_thread.run_sync(_is_address_lease_stale, folder):
                await cleanup.remove_all(MemoryFolder(folder))
    except OSError as error:
        log.warning("earlier_node_not_ended", reason=str(error))


def _list_tmpfs_folders(pattern: str) -> list[Path]:
    return sorted(default_path("").glob(pattern))


def _is_replaced_nodes_proxy(requests: Path, data_dir: Path, *, is_restored: bool) -> bool:
    """Return whether a proxy belongs to a node that this node replaces.

    `requests` is the proxy's access log, which is two levels below its node's data directory.
    """
    former = requests.parent.parent
    return former == data_dir.resolve() or (is_restored and find_daemon_pid(former) is None)


def _is_address_lease_stale(folder: Path) -> bool:
    lease = folder / keepalived_config.LEASE_FILE
    return lease.exists() and time.time() - lease.stat().st_mtime > _LEASE_ABANDONED_S
