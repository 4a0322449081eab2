"""Tests conversion between the engine interface's types and the documents of Docker's API."""

import pytest

from runtime.engine.base import ContainerSpec, LogRotation, Mount
from runtime.engine.docker.image_conversion import choose_default_pull_tag
from runtime.engine.docker.json_conversion import (
    build_container_config,
    cpu_time,
    parse_container_stats,
    parse_container_usage,
    parse_engine_info,
)
from runtime.engine.docker_api.timestamps import parse_unix_seconds


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("1970-01-01T00:00:01Z", 1.0),
        ("1970-01-01T00:00:01.500000000Z", 1.5),
        ("1970-01-01T01:00:00+01:00", 0.0),
        ("1969-12-31T23:00:00-01:00", 0.0),
        ("2026-11-23T09:25:00.123456789Z", 1795425900.123456789),
        ("0001-01-01T00:00:00Z", None),
    ],
)
def test_timestamps_are_parsed(text: str, expected: float | None) -> None:
    assert parse_unix_seconds(text) == expected


def test_invalid_timestamps_are_rejected() -> None:
    with pytest.raises(ValueError, match="not a time"):
        parse_unix_seconds("yesterday")


@pytest.mark.parametrize(
    ("image", "tag"),
    [("busybox", "latest"), ("busybox:1", None), ("host:5000/busybox", "latest"), ("busybox@sha256:1", None)],
)
def test_no_tag_means_latest_and_not_all(image: str, tag: str | None) -> None:
    assert choose_default_pull_tag(image) == tag


def test_resource_limits_are_converted() -> None:
    spec = ContainerSpec(
        name="n",
        image="i",
        cpu_cores=0.5,
        cpu_limit_cores=1.5,
        memory_bytes=200,
        memory_limit_bytes=100,
        mounts=(Mount(kind="volume", source="v", target="/v", read_only=True),),
    )
    host = build_container_config(spec)["HostConfig"]
    assert (host["CpuShares"], host["NanoCpus"]) == (512, 1_500_000_000)
    assert (host["Memory"], host["MemorySwap"], host["MemoryReservation"]) == (100, 100, 100)
    assert host["Mounts"] == [{"Type": "volume", "Source": "v", "Target": "/v", "ReadOnly": True}]
    assert host["RestartPolicy"] == {"Name": "no"}


def test_all_users_may_write_to_tmpfs_mounts() -> None:
    """Also where the image has a directory of root's: runc 1.1 would keep its permissions for a mount `tmpfs`."""
    spec = ContainerSpec(name="n", image="i", mounts=(Mount(kind="tmpfs", source="", target="/t", size_bytes=4096),))
    (docker,) = build_container_config(spec)["HostConfig"]["Mounts"]
    assert docker["Type"] == "volume"
    assert docker["VolumeOptions"]["DriverConfig"]["Options"]["o"] == "noexec,nosuid,nodev,mode=1777,size=4096"
    (podman,) = build_container_config(spec, podman=True)["HostConfig"]["Mounts"]
    assert podman["TmpfsOptions"] == {"Mode": 0o1777, "SizeBytes": 4096}


@pytest.mark.parametrize("podman", [False, True])
def test_a_tmpfs_may_be_executable_and_have_an_owner(podman: bool) -> None:
    mount = Mount(kind="tmpfs", source="", target="/t", executable=True, mode=0o750, uid=5, gid=6)
    (made,) = build_container_config(ContainerSpec(name="n", image="i", mounts=(mount,)), podman=podman)["HostConfig"][
        "Mounts"
    ]
    assert made["VolumeOptions"]["DriverConfig"]["Options"]["o"] == "nosuid,nodev,mode=750,uid=5,gid=6"


def test_command_and_args_default_to_those_of_the_image() -> None:
    assert {"Entrypoint", "Cmd"}.isdisjoint(build_container_config(ContainerSpec(name="n", image="i")))


@pytest.mark.parametrize(
    ("of_engine", "driver", "options"),
    [
        ("json-file", "json-file", {"max-size": "1000", "max-file": "2"}),
        ("local", "local", {"max-size": "1000", "max-file": "2"}),
        ("journald", "journald", {}),
        ("gelf", "json-file", {"max-size": "1000", "max-file": "2"}),
        ("none", "json-file", {"max-size": "1000", "max-file": "2"}),
        ("", "json-file", {"max-size": "1000", "max-file": "2"}),
    ],
)
def test_the_engines_log_driver_is_used_and_logs_stay_readable(
    of_engine: str, driver: str, options: dict[str, str]
) -> None:
    spec = ContainerSpec(name="n", image="i", log_rotation=LogRotation(max_bytes=1000, max_files=2))
    assert build_container_config(spec, of_engine)["HostConfig"]["LogConfig"] == {"Type": driver, "Config": options}


def test_settings_that_are_not_given_are_left_to_the_engine() -> None:
    host = build_container_config(ContainerSpec(name="n", image="i"))["HostConfig"]
    assert set(host) == {"RestartPolicy", "Mounts", "LogConfig"}


def test_unmasked_paths_are_converted_for_docker_and_podman() -> None:
    """Docker's API has fields for them, which its command line fills; Podman's API reads the option."""
    spec = ContainerSpec(name="n", image="i", security_opt=("systempaths=unconfined", "label=disable"))
    docker = build_container_config(spec)["HostConfig"]
    assert docker["SecurityOpt"] == ["label=disable"]
    assert (docker["MaskedPaths"], docker["ReadonlyPaths"]) == ([], [])
    podman = build_container_config(spec, podman=True)["HostConfig"]
    assert podman["SecurityOpt"] == ["systempaths=unconfined", "label=disable"]
    assert "MaskedPaths" not in podman


def test_a_single_log_file_is_not_compressed() -> None:
    spec = ContainerSpec(name="n", image="i", log_rotation=LogRotation(max_bytes=1000, max_files=1))
    options = build_container_config(spec, "local")["HostConfig"]["LogConfig"]["Config"]
    assert options == {"max-size": "1000", "max-file": "1", "compress": "false"}


def test_privileged_is_passed_to_the_engine() -> None:
    assert (
        build_container_config(ContainerSpec(name="n", image="i", privileged=True))["HostConfig"]["Privileged"] is True
    )


def test_old_podman_gets_the_nodes_address_for_host_gateway() -> None:
    spec = ContainerSpec(name="n", image="i", extra_hosts={"node": "host-gateway", "db": "10.0.0.9"})
    found = [
        build_container_config(spec, podman=podman, address=address)["HostConfig"]["ExtraHosts"][0]
        for podman, address in ((False, "10.0.0.1"), (True, "10.0.0.1"), (True, ""))
    ]
    assert found == ["node:host-gateway", "node:10.0.0.1", "node:host-gateway"]


@pytest.mark.parametrize("memory", [{}, {"memory_stats": {}}, {"memory_stats": {"limit": 8, "stats": {"anon": 0}}}])
def test_a_container_runs_without_the_memory_controller(memory):
    """Docker omits `usage` if it is 0."""
    cpu = {"cpu_usage": {"total_usage": 2 * 10**9}, "system_cpu_usage": 8 * 10**9, "online_cpus": 1}
    sample = {"read": "2026-01-02T03:04:05Z", "cpu_stats": cpu, **memory}
    stats = parse_container_stats(sample)
    assert (stats.cpu_percent, stats.memory_limit_bytes) == (25.0, None)
    assert cpu_time(sample).cpu_s == parse_container_usage(sample).cpu_s == 2.0
    for stopped in ({"read": "0001-01-01T00:00:00Z", **memory}, {"read": sample["read"], **memory}):
        assert (parse_container_stats(stopped), cpu_time(stopped), parse_container_usage(stopped)) == (None, None, None)


def test_engine_info_has_the_image_directory_and_memory_limit_support():
    plain = {"ServerVersion": "29.1.3", "Architecture": "aarch64", "NCPU": 4, "MemTotal": 1, "MemoryLimit": False}
    store = {"DriverStatus": [["driver-type", "io.containerd.snapshotter.v1"]], "Containerd": {"Address": "/c.sock"}}
    info = parse_engine_info({**plain, **store}, podman=False)
    assert (info.has_containerd_store, info.containerd_socket, info.limits_memory) == (True, "/c.sock", False)
    info = parse_engine_info({**plain, "DriverStatus": [["Backing Filesystem", "extfs"]]}, podman=True)
    assert (info.has_containerd_store, info.limits_memory) == (False, True)
