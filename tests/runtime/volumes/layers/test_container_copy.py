"""Tests copying a stopped container's directory into a volume of a real engine, with and without root."""

import pytest

from runtime import labels
from runtime.engine.base import ContainerSpec, Mount
from runtime.engine.docker import volume_permissions
from runtime.engine.volume_permissions import DirectoryPermissions
from runtime.volumes.layers import container_copy
from tests.runtime.local_cluster import NODE
from tests.support.images import BUSYBOX_IMAGE

pytestmark = [pytest.mark.docker, pytest.mark.soak, pytest.mark.parametrize("place", ["docker"], indirect=True)]

FILL = (
    "mkdir -p /app/data; cd /app/data; mkdir -m 700 base; echo row > base/1; ln base/1 2; ln -s base/1 3;"
    f" echo long > base/{'é' * 100}; ln base/é* z; head -c 3000000 /dev/urandom > big; chown -hR 999:998 .; chmod 750 ."
)
LIST = "cd /app/data; find . | sort | xargs stat -c '%n %F %a %u:%g %h'; md5sum 3 big z"


@pytest.mark.parametrize("is_reachable", [True, False])
async def test_files_keep_their_owners_and_other_mounts_are_omitted(place, monkeypatch, is_reachable):
    engine, own = place.engine, labels.make_node_ownership_labels(place.cluster_id, NODE)
    for module in () if is_reachable else (container_copy, volume_permissions):
        monkeypatch.setattr(module, "is_reachable", lambda _: False)

    async def run(name, script, *mounts):
        spec = ContainerSpec(
            name=f"{place.cluster_id}-{name}", image=BUSYBOX_IMAGE, command=("sleep", "1000"), labels=own, mounts=mounts
        )
        engine_id = await engine.create(spec)
        await engine.start(engine_id)
        done = await engine.exec(engine_id, ["/bin/sh", "-ec", script], timeout_s=60)
        assert done.exit_code == 0, done.output
        await engine.stop(engine_id, grace_s=0)
        return engine_id, done.output.decode()

    old, before = await run("old", f"{FILL}; {LIST}; mkdir keys; touch keys/secret")
    full, empty = [await engine.create_volume(f"{place.cluster_id}-{name}", labels=own) for name in ("full", "empty")]
    for _ in range(2):
        async with engine.read_files(old, "/app/data/") as archive:
            await container_copy.unpack_archive_into_volume(engine, full, archive, "/app/data", ["/app/data/keys"], own)
    for volume in (full, empty):
        await engine.set_access(volume, DirectoryPermissions(owner=1234), image=BUSYBOX_IMAGE)
    mounts = (
        Mount(kind="volume", source=each.name, target=path) for each, path in ((full, "/app/data"), (empty, "/e"))
    )
    assert (await run("new", f"{LIST}; stat -c %u /e", *mounts))[1] == f"{before}1234\n"
