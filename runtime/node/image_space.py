"""Computes how much of a disk images must leave free, from the setting `images.min_free`."""

from collections.abc import Mapping

from consensus.model.image_pruning_settings import ImageSettings
from consensus.model.setting import Setting, read_explicit_settings
from runtime.node.disks import DiskSpace

_MAX_DEFAULT_BYTES = 10 << 30
"""The cap of the default fraction on large disks. It is twice the free space at which a disk counts as full."""


def read_min_free(settings: Mapping[str, Setting]) -> float | None:
    """Return `images.min_free`, or None if it is not set."""
    return read_explicit_settings(settings, ImageSettings).get("min_free")


def compute_min_free_bytes(disk: DiskSpace, min_free: float | None) -> float:
    """Return the bytes that must stay free on `disk`. `min_free` is the result of `read_min_free`."""
    if min_free is None:
        return min(ImageSettings().min_free * disk.total, _MAX_DEFAULT_BYTES)
    return min_free * disk.total
