"""Refuses an image's archive that lacks layers.

Docker's containerd store does not download a layer whose files it already has in another compression, and then exports
the image without that layer (moby/moby#49784).
"""

import tarfile
from pathlib import Path

import msgspec

from runtime.container_access import ImageNotScanned

_MANIFEST = "manifest.json"


class _ArchivedImage(msgspec.Struct, rename="pascal"):
    layers: list[str] | None = None


def require_all_layers(path: Path) -> None:
    """Raise ImageNotScanned if the archive of `docker save` is damaged, or lacks a layer that it lists. Blocks."""
    try:
        with tarfile.open(path) as archive:
            names = set(archive.getnames())
            manifest = archive.extractfile(_MANIFEST) if _MANIFEST in names else None
            images = msgspec.json.decode(manifest.read(), type=list[_ArchivedImage] | None) if manifest else None
    except (tarfile.TarError, msgspec.DecodeError) as error:
        raise ImageNotScanned(f"the engine has exported a damaged archive of the image: {error}") from error
    if any(layer not in names for image in images or () for layer in image.layers or ()):
        raise ImageNotScanned(
            "the engine does not export all layers of the image, because another image on the node has the same files"
            " in a different compression; remove both images from that node, and scan again"
        )
