"""Tests the index of which nodes hold each blob, as images are pushed and deleted."""

from collections.abc import Iterator

from consensus.model.cluster_image import ClusterImage, ImageVersion
from consensus.store.persistent_map import Map
from runtime.registry.blob_locations import BlobHolders


class ScanCounter(list[str]):
    """Counts how often it is read as a whole."""

    reads = 0

    def __iter__(self) -> Iterator[str]:
        ScanCounter.reads += 1
        return super().__iter__()


def _make_cluster_image(name: str, *holders: str, namespace: str = "shop") -> ClusterImage:
    version = ImageVersion(digest=name, size_bytes=1, blobs=ScanCounter([name, "base"]), holders=list(holders))
    return ClusterImage(id=f"{namespace}/{name}", namespace=namespace, name=name, versions=[version])


def test_blob_holders_are_updated_when_images_change() -> None:
    images = {
        row.id: row
        for row in (
            _make_cluster_image("a", "n1"),
            _make_cluster_image("b", "n2"),
            _make_cluster_image("c", "n3", namespace="blog"),
        )
    }
    state = Map(images)
    holders = BlobHolders(lambda: state)
    assert holders.find_holders("base") == {"n1", "n2", "n3"}
    assert holders.find_holders("base", "shop") == {"n1", "n2"}
    assert holders.find_holders("a", "shop") == {"n1"}
    assert holders.find_holders("a", "blog") is None
    state = state.set("shop/a", _make_cluster_image("a", "n4"))
    assert holders.find_holders("base", "shop") == {"n2", "n4"}
    state = state.delete("shop/a")
    assert holders.find_holders("a") is None


def test_a_push_reads_only_its_own_image() -> None:
    """The cluster may have thousands of images, and the event loop waits."""
    state = Map({row.id: row for row in (_make_cluster_image(f"i{number}", "n1") for number in range(100))})
    holders = BlobHolders(lambda: state)
    holders.find_holders("i1", "shop")
    ScanCounter.reads = 0
    state = state.set("shop/i1", _make_cluster_image("i1", "n2"))
    assert holders.find_holders("i1", "shop") == {"n2"}
    assert holders.find_holders("i2", "shop") == {"n1"}
    assert ScanCounter.reads <= 1
