"""Tests that an image archive with a missing layer is refused with the reason."""

import io
import tarfile

import pytest

from runtime.container_access import ImageNotScanned
from runtime.scanning.archive_check import require_all_layers


def write_archive(path, *layers):
    files = {"manifest.json": b'[{"Config": "c", "Layers": ["blobs/a", "blobs/b"]}]'} | dict.fromkeys(layers, b"")
    with tarfile.open(path, "w") as archive:
        for name, data in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(data)
            archive.addfile(entry, io.BytesIO(data))
    return path


def test_only_an_archive_with_all_its_layers_is_accepted(tmp_path):
    require_all_layers(write_archive(tmp_path / "whole.tar", "blobs/a", "blobs/b"))
    with pytest.raises(ImageNotScanned, match="does not export all layers"):
        require_all_layers(write_archive(tmp_path / "partial.tar", "blobs/a"))


def test_a_damaged_archive_is_refused(tmp_path):
    (tmp_path / "image.tar").write_bytes(b"no archive")
    with pytest.raises(ImageNotScanned, match="damaged archive"):
        require_all_layers(tmp_path / "image.tar")
