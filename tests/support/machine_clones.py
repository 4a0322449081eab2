"""Boots a snapshot of a real daemon's disk at another address."""

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.addresses import free_addresses
from tests.support.cluster import API_PORT, PEER_PORT, Node


@contextmanager
def open_clone(original: Node, folder: Path) -> Iterator[Node]:
    """Yield a stopped daemon with the disk of `original`, and another address."""
    (address,) = free_addresses(1, (API_PORT, PEER_PORT))
    clone = Node(original.number, original.name, address, folder, original.argv[: original.argv.index("--name")])
    original.sigstop()
    shutil.copytree(original.data_dir, clone.data_dir, ignore=shutil.ignore_patterns("*.sock"))
    original.sigcont()
    try:
        yield clone
    finally:
        clone.close()
