"""What drivers check themselves, because the provider has no rehearsal. Pure."""

from __future__ import annotations

from collections.abc import Collection

from api.interfaces.cloud_instance import CloudRefusal
from hivemind.cloud.driver import Order


def check(
    provider: str, region: str, order: Order, *, disk_gb: int | None, here: bool, ssh_keys: Collection[str]
) -> None:
    """Raises CloudRefusal.

    Args:
        disk_gb: that of the order's type; None if there is no such type.
        here: whether the region has the type.
        ssh_keys: the names and ids of all keys.
    """
    kind = repr(order.instance_type)
    if disk_gb is None:
        raise CloudRefusal(f"instance_type: {provider} has no {kind}")
    if not here:
        raise CloudRefusal(f"instance_type: {kind} is not available in {region}")
    if order.disk_size_gb > disk_gb:
        raise CloudRefusal(f"disk_size_gb: {kind} has a disk of {disk_gb} GB")
    for name in order.ssh_keys:
        if name not in ssh_keys:
            raise CloudRefusal(f"ssh_keys: {provider} has no {name!r}")
