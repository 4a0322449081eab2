"""Tests PostgreSQL data directory files: WAL segment names, settings, added WAL, versions and data location."""

import os
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from api.deploy_engine.model.database_specs import make_database_app_spec
from consensus.model.mounts import VolumeMount
from runtime.databases import config_files, failover_wal, wal_positions
from runtime.databases.major_version_conversion import choose_data_mount_layout
from runtime.databases.wal_positions import Timeline
from runtime.engine.errors import InvalidSpec
from runtime.tasks.major_version_check import check_major_version, map_container_path_to_volume
from runtime.volumes.results import DatabaseFailed, VolumeError
from runtime.volumes.sizes import measure
from tests.consensus.making import spec

PAGE = 8192
SEGMENT = 4 * PAGE
FIRST, SECOND, THIRD = (wal_positions.format_segment_name(1, number * SEGMENT, SEGMENT) for number in (1, 2, 3))

# -- positions


def test_wal_file_names_match_postgresql():
    position = wal_positions.parse_position("16/B374D848")
    assert wal_positions.format_segment_name(2, position, 16 << 20) == "0000000200000016000000B3"
    assert wal_positions.format_segment_name(2, position, 1 << 30) == "000000020000001600000002"
    assert wal_positions.name_history(11) == "0000000B.history"


@given(st.integers(0, 2**64 - 1), st.integers(20, 30))
def test_an_lsn_maps_to_its_segment(position, power):
    start = wal_positions.parse_segment_start(wal_positions.format_segment_name(1, position, 1 << power), 1 << power)
    assert start == wal_positions.floor_to_segment(position, 1 << power) <= position < start + (1 << power)
    assert wal_positions.parse_position(wal_positions.format_position(position)) == position


def test_a_history_file_may_skip_timelines():
    text = "1\t0/3000158\tno recovery target specified\n\n  # a note\n3\t1/0\tbefore 2000-01-01\n"
    timelines = [Timeline(1), Timeline(3, 1, 0x3000158), Timeline(4, 3, 1 << 32)]
    assert wal_positions.parse_timeline_history(text, 4) == timelines
    assert wal_positions.parse_timeline_history(wal_positions.format_timeline_history(timelines[1:]), 4) == timelines


@pytest.mark.parametrize("text", ["1", "x 0/1", "1 01"])
def test_a_damaged_history_file_is_refused(text):
    with pytest.raises(ValueError, match=r"unpack|invalid literal"):
        wal_positions.parse_timeline_history(text, 2)


# -- settings

_OWN_LINES = ["# Do not edit", "work_mem = '8MB'", "max_slot_wal_keep_size = '1GB'", "synchronous_standby_names = 'a'"]


@given(st.lists(st.sampled_from(_OWN_LINES)), st.booleans(), st.integers(0, 2))
def test_only_hiveminds_lines_are_added_and_removed(lines, limits_slots, replays):
    own = "".join(f"{line}\n" for line in lines)
    rendered = config_files.render_auto_conf(own, "/data", limits_slots=limits_slots)
    assert rendered.endswith("include_if_exists '/.hivemind-database/../data/hivemind.conf'\n")
    assert ("2047MB" in rendered) == limits_slots
    promoted = rendered + config_files.REPLAY_SETTINGS * replays
    assert config_files.render_auto_conf(promoted, "/data", limits_slots=limits_slots) == rendered
    assert config_files.strip_auto_conf(promoted) == own


def test_a_standby_setting_copied_by_alter_system_is_removed():
    assert (
        config_files.strip_auto_conf(config_files.render_hivemind_conf("hivemind_1") + "hot_standby = 'off'")
        == "hot_standby = 'off'\n"
    )


def test_the_path_is_quoted():
    assert "/it''s\\\\/hivemind.conf'" in config_files.render_auto_conf("", "/it's\\", limits_slots=False)


# -- replay

_WAL = bytes(1 + (at * 7 + at // PAGE) % 255 if at % 100 < 90 else 0 for at in range(SEGMENT))
"""Has runs of zeros, as records have."""


def make_copy(root):
    (root / "volume/pg/pg_wal").mkdir(parents=True)
    (root / "received").mkdir()
    return root / "volume/pg", root / "received"


def add_wal(root):
    failover_wal.add_wal_to_data_directory(root / "volume", "pg", [root / "received"], SEGMENT)


@pytest.mark.slow
@given(st.integers(0, SEGMENT // 8), st.integers(0, SEGMENT // 8), st.booleans())
def test_the_replica_gets_the_longer_wal(tmp_path_factory, own_words, received_words, is_reused):
    root = tmp_path_factory.mktemp("replay")
    (data, received), own_bytes, received_bytes = make_copy(root), own_words * 8, received_words * 8
    written = _WAL[:own_bytes].ljust(-(-own_bytes // PAGE) * PAGE, b"\0")
    (data / "pg_wal" / FIRST).write_bytes(written.ljust(SEGMENT, b"\xee" if is_reused else b"\0"))
    (received / f"{FIRST}.partial").write_bytes(_WAL[:received_bytes].ljust(SEGMENT, b"\0"))
    end = max(own_bytes, received_bytes)
    for _ in range(2):
        add_wal(root)
        result = (data / "pg_wal" / FIRST).read_bytes()
        assert (len(result), result[:end]) == (SEGMENT, _WAL[:end])
        assert not any(result[end : -(-end // PAGE) * PAGE])


def test_new_segments_are_complete_and_the_next_start_replays_them(tmp_path):
    data, received = make_copy(tmp_path)
    (data / config_files.AUTO_CONF).write_text("work_mem = '8MB'")
    for name, content in {FIRST: _WAL, f"{FIRST}.partial": b"old", f"{SECOND}.partial": _WAL[:90], "note": b""}.items():
        (received / name).write_bytes(content)
    add_wal(tmp_path)
    files = {path.name: path.read_bytes() for path in (data / "pg_wal").iterdir()}
    assert files == {FIRST: _WAL, SECOND: _WAL[:90].ljust(SEGMENT, b"\0")}
    assert (data / "recovery.signal").exists()
    assert (data / config_files.AUTO_CONF).read_text() == "work_mem = '8MB'" + config_files.REPLAY_SETTINGS


def test_the_replicas_age_is_that_of_its_received_wal(tmp_path):
    """An outdated replica that becomes a kept copy must not look newer than a backup."""
    data, received = make_copy(tmp_path)
    for file in (data / "pg_wal" / FIRST, received / FIRST, received / f"{SECOND}.partial"):
        file.write_bytes(_WAL)
    for path in tmp_path.rglob("*"):
        os.utime(path, (0, 2000 if path.suffix == ".partial" else 1000))
    add_wal(tmp_path)
    assert measure(tmp_path / "volume").changed_at_s == 2000


@pytest.mark.parametrize(
    "link",
    [
        f"volume/pg/pg_wal/{FIRST}",
        f"volume/pg/{config_files.AUTO_CONF}",
        "volume/pg/recovery.signal",
        f"received/{SECOND}",
    ],
)
def test_no_link_to_a_file_is_followed(tmp_path, link):
    data, received = make_copy(tmp_path)
    (received / FIRST).write_bytes(_WAL)
    (tmp_path / "outside").write_bytes(b"private")
    (tmp_path / link).symlink_to(tmp_path / "outside")
    with pytest.raises((VolumeError, OSError)):
        add_wal(tmp_path)
    assert (tmp_path / "outside").read_bytes() == b"private"
    assert not (data / "pg_wal" / SECOND).exists()


def test_no_link_to_a_directory_is_followed(tmp_path):
    data, received = make_copy(tmp_path)
    (received / FIRST).write_bytes(_WAL)
    (data / "pg_wal").rename(tmp_path / "outside")
    (data / "pg_wal").symlink_to(tmp_path / "outside")
    with pytest.raises((VolumeError, OSError)):
        add_wal(tmp_path)
    assert not os.listdir(tmp_path / "outside")


@pytest.mark.parametrize(
    ("names", "is_unbroken"), [([], False), ([FIRST, THIRD], False), ([FIRST, SECOND, f"{THIRD}.partial"], True)]
)
def test_a_missing_segment_is_noticed(tmp_path, names, is_unbroken):
    for name in names:
        (tmp_path / name).touch()
    assert failover_wal.is_unbroken(tmp_path, SEGMENT) == is_unbroken


# -- versions and layouts

HOME = "/var/lib/postgresql"


def make_spec_with_mounts(**paths):
    return spec("db", volumes=[VolumeMount(name, path) for name, path in paths.items()])


@pytest.mark.parametrize(
    ("path", "place"),
    [
        (f"{HOME}/", ("data", "")),
        (f"{HOME}/18/x", ("data", "18/x")),
        (f"{HOME}/in/x", ("inner", "x")),
        (f"{HOME}2", None),
    ],
)
def test_a_path_resolves_to_its_deepest_enclosing_volume(path, place):
    assert map_container_path_to_volume(make_spec_with_mounts(data=HOME, inner=f"{HOME}/in/"), path) == place


def test_a_sub_path_is_relative_to_the_volume_root():
    own = spec("db", volumes=[VolumeMount("data", HOME, sub_path="pg")])
    assert map_container_path_to_volume(own, f"{HOME}/data") == ("data", "pg/data")


@pytest.mark.parametrize(
    ("directories", "major", "advice"),
    [
        ({}, "18", ""),
        ({"data": 15}, "", ""),
        ({"data": 15}, "18", "hivemind database upgrade db"),
        ({"": 15}, "18", "hivemind database upgrade db"),
        ({"19/docker": 19}, "18", "hivemind database undo db"),
        ({"data": 15, "18/docker": 18}, "18", ""),
        ({"18/docker": 15, "other": 18}, "18", "is of version 15"),
    ],
)
async def test_an_image_starts_only_on_data_of_its_version(tmp_path, directories, major, advice):
    for directory, version in directories.items():
        (tmp_path / directory / "global").mkdir(parents=True)
        (tmp_path / directory / "PG_VERSION").write_text(f"{version}\n")

    async def existing(name):
        return SimpleNamespace(path=str(tmp_path))

    image, problem = SimpleNamespace(env={"PG_MAJOR": major, "PGDATA": f"{HOME}/18/docker"}), ""
    try:
        await check_major_version(make_spec_with_mounts(data=HOME), image, SimpleNamespace(existing=existing))
    except InvalidSpec as error:
        problem = str(error)
    assert advice in problem if advice else not problem


async def test_an_added_database_with_the_wrong_image_names_the_command_that_sets_it(tmp_path):
    (tmp_path / "global").mkdir()
    (tmp_path / "PG_VERSION").write_text("18\n")

    async def existing(name):
        return SimpleNamespace(path=str(tmp_path))

    added = replace(make_database_app_spec("db", "postgres", "postgres:17"), namespace="shop")
    with pytest.raises(InvalidSpec, match="database add postgres --name db -n shop --image postgres:18`"):
        await check_major_version(added, SimpleNamespace(env={"PG_MAJOR": "17"}), SimpleNamespace(existing=existing))


@pytest.mark.parametrize(
    ("path", "data_directory", "layout"),
    [
        (f"{HOME}/data", f"{HOME}/data", ("", "")),
        (HOME, f"{HOME}/18/docker", ("", "18/docker")),
        (f"{HOME}/data/", f"{HOME}/18/docker", (HOME, "18/docker")),
    ],
)
def test_the_mount_moves_to_the_parent_directory_only_if_the_new_image_requires_it(path, data_directory, layout):
    chosen = choose_data_mount_layout(make_spec_with_mounts(data=path), "data", data_directory)
    assert (chosen.mount_path, chosen.directory) == layout


@pytest.mark.parametrize(
    ("paths", "data_directory"),
    [({"data": "/data"}, f"{HOME}/18"), ({"data": f"{HOME}/data", "home": HOME}, f"{HOME}/18"), ({"data": HOME}, "")],
)
def test_data_outside_of_the_volume_is_refused(paths, data_directory):
    with pytest.raises(DatabaseFailed, match="set PGDATA"):
        choose_data_mount_layout(replace(make_spec_with_mounts(**paths), image="postgres:18"), "data", data_directory)
