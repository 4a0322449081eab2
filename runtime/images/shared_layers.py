"""Compute how much disk space removing an image frees, given that images share layers. Does no I/O.

An engine stores a shared layer only once, but reports only each image's total size.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence

from runtime.engine.base import ImageLayer


class LayerReferenceCounts:
    """Reference counts of layers, updated as images are removed one by one."""

    def __init__(self, images: Mapping[str, Sequence[ImageLayer]]) -> None:
        self._images = dict(images)
        self._users = Counter(key for layers in images.values() for key, _ in _iterate_layer_keys(layers))

    def count_unshared_bytes(self, image_id: str) -> int:
        """Return the size of the layers that no other image has, which is the space that removing the image frees."""
        return sum(size for key, size in _iterate_layer_keys(self._images[image_id]) if self._users[key] == 1)

    def remove(self, image_id: str) -> int:
        """Forget the image, and return the space that its removal frees."""
        freed = self.count_unshared_bytes(image_id)
        self._users.subtract(key for key, _ in _iterate_layer_keys(self._images.pop(image_id)))
        return freed


def _iterate_layer_keys(layers: Sequence[ImageLayer]) -> Iterator[tuple[int, int]]:
    """Yield a key and the size for each layer. Two layers have the same key only if all layers below them match."""
    below = 0
    for layer in layers:
        below = hash((below, layer.step, layer.size_bytes))
        yield below, layer.size_bytes
