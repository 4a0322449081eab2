"""Tests mounts and volume options of the engine, for each type of volume."""

from typing import Any

import pytest

from consensus.model.mounts import VolumeMount
from consensus.model.volume import Volume
from runtime.volumes.mounting.engine_mounts import build_local_driver_options, needs_engine_volume, to_engine_mount

MOUNT = VolumeMount(name="v", mount_path="/data")


def make_volume(**fields: Any) -> Volume:
    return Volume(name="v", created_at_s=0, **fields)


@pytest.mark.parametrize(
    ("made", "mount", "options"),
    [
        (None, ("volume", "engine-v"), {}),
        (make_volume(), ("volume", "engine-v"), {}),
        (make_volume(size="1G"), ("volume", "engine-v"), {"size": str(1 << 30)}),
        (make_volume(type="hostpath", path="/srv/x"), ("bind", "/srv/x"), None),
        (make_volume(type="ephemeral", size="64M"), ("tmpfs", ""), None),
        (
            make_volume(type="nfs", server="10.0.0.9", path="/export", mount_options="nfsvers=4,soft"),
            ("volume", "engine-v"),
            {"type": "nfs", "o": "addr=10.0.0.9,nfsvers=4,soft", "device": ":/export"},
        ),
        (
            make_volume(type="network", server="nas", path="/share", filesystem="cifs"),
            ("volume", "engine-v"),
            {"type": "cifs", "o": "addr=nas", "device": "//nas/share"},
        ),
    ],
)
def test_each_volume_type_becomes_the_right_mount(
    made: Volume | None, mount: tuple[str, str], options: dict[str, str] | None
) -> None:
    mounted = to_engine_mount(MOUNT, made, "engine-v")
    assert (mounted.kind, mounted.source, mounted.target, mounted.read_only) == (*mount, "/data", False)
    assert needs_engine_volume(made) == (options is not None)
    if options is not None:
        assert build_local_driver_options(made) == options
    if made is not None and made.type == "ephemeral":
        assert mounted.size_bytes == 64 << 20


def test_snapshots_are_mounted_read_only() -> None:
    assert to_engine_mount(MOUNT, make_volume(snapshot=True, cloned_from="w"), "engine-v").read_only


@pytest.mark.parametrize(
    ("fields", "problems"),
    [
        ({"type": "tape"}, {"type"}),
        ({"type": "local", "size": "1Q"}, {"size"}),
        ({"type": "local", "path": "/x"}, {"path"}),
        ({"type": "hostpath"}, {"path"}),
        ({"type": "hostpath", "path": "srv"}, {"path"}),
        ({"type": "hostpath", "path": "/srv/../etc"}, {"path"}),
        ({"type": "nfs", "path": "/x"}, {"server"}),
        ({"type": "nfs", "server": "a b", "path": "/x"}, {"server"}),
        ({"type": "network", "server": "a", "path": "/x"}, {"filesystem"}),
        ({"type": "ephemeral", "node_id": "n1"}, {"node"}),
        ({"type": "local", "size": "1G", "node_id": "n1"}, set()),
        ({"type": "nfs", "server": "a", "path": "/x", "mount_options": "ro"}, set()),
    ],
)
def test_conflicting_fields_are_reported(fields: dict[str, Any], problems: set[str]) -> None:
    assert {name for name, _ in make_volume(**fields).problems()} == problems
