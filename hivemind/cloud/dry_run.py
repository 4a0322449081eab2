"""Dry-run checks for creating a cloud machine, for providers whose own dry run is missing or incomplete."""

from collections.abc import Collection, Iterator
from contextlib import contextmanager

from api.interfaces.cloud_types import CloudMissing, CloudRefusal
from hivemind.cloud.driver import InstanceRequest


def check_type_and_keys(
    provider: str, region: str, order: InstanceRequest, *, disk_gb: int | None, here: bool, ssh_keys: Collection[str]
) -> None:
    """Raise CloudRefusal if the requested instance type, disk size or SSH keys are not available.

    Args:
        disk_gb: the disk size of the requested instance type, or None if there is no such type.
        here: whether the region offers the type.
        ssh_keys: the names and IDs of all SSH keys in the account.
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


@contextmanager
def convert_not_found_to_refusal(provider: str, field: str, value: str) -> Iterator[None]:
    """Convert CloudMissing in the block to a CloudRefusal that names the request field and its unknown value."""
    try:
        yield
    except CloudMissing as error:
        raise CloudRefusal(f"{field}: {provider} has no {value!r}") from error


def check_image_matches_architecture(order: InstanceRequest, *, of_image: str, of_type: str) -> None:
    """Raise CloudRefusal if the image and the instance type have different architectures.

    `of_image` is "" if the provider does not report the image's architecture.
    """
    if of_image and of_image != of_type:
        raise CloudRefusal(f"image: {order.image!r} is for {of_image}, but {order.instance_type!r} has {of_type}")


def check_image_fits_disk(order: InstanceRequest, *, image_gb: float, type_gb: int = 0) -> None:
    """Raise CloudRefusal if the image does not fit on the disk.

    `type_gb` is the disk size if the type fixes it.
    """
    disk_gb = type_gb or order.disk_size_gb
    if 0 < disk_gb < image_gb:
        field = "instance_type" if type_gb else "disk_size_gb"
        raise CloudRefusal(f"{field}: the image needs a disk of {image_gb:g} GB, got {disk_gb} GB")
