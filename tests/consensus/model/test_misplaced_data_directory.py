"""Tests detecting database data directories that a secret reference has moved out of their volumes."""

import itertools
import re

import pytest
from msgspec.structs import replace

from api.deploy_engine.model.database_specs import make_database_app_spec
from consensus.model.app_spec import AppSpec
from consensus.model.misplaced_data_directory import find_misplaced_directory, restore_original_path
from consensus.model.mounts import DataMount, VolumeMount

NAME = "HIVEMIND_SECRET_X"
MOUNT = "/var/lib/postgresql/data"


def make_server(mount=MOUNT, **fields):
    return AppSpec(name="db", image="db", volumes=[VolumeMount("data", mount)], **fields)


def replace_with_secret_reference(spec, value):
    """Replace `value` as version 0.7.0 did."""
    env = {name: text.replace(value, f"$({NAME})") for name, text in spec.env.items()}
    args = spec.args and [word.replace(value, f"$({NAME})") for word in spec.args]
    return replace(spec, env=env, args=args, secrets=[*spec.secrets, DataMount(name="x", env=NAME)])


def list_words(path):
    """Yield each part of a component that is long enough to be taken for a secret."""
    for name in path.split("/"):
        yield from (name[i:j] for i, j in itertools.combinations(range(len(name) + 1), 2) if j - i >= 4)


@pytest.mark.parametrize(
    ("spec", "mount"),
    [
        (make_database_app_spec("db", "postgres", "postgres:17"), MOUNT),
        (make_server(env={"PGDATA": f"{MOUNT}/pgdata"}), MOUNT),
        (make_server("/data/postgres/", env={"PGDATA": "/data/postgres"}), "/data/postgres"),
        (make_server(args=["-D", MOUNT]), MOUNT),
        (make_server(args=["sh", "-c", f"exec server -c 'data_directory={MOUNT}' -p 1"]), MOUNT),
        (make_server("/var/lib/mysql", args=["--datadir=/var/lib/mysql"]), "/var/lib/mysql"),
        (make_server("/srv/redis", args=["--dir", "/srv/redis"]), "/srv/redis"),
    ],
)
def test_a_secret_reference_in_the_data_path_is_detected_when_its_value_changes(spec, mount):
    for value in list_words(mount):
        damaged = replace_with_secret_reference(spec, value)
        if re.search(f"{value}(_directory|dir)=", " ".join(spec.args or ())):
            continue  # The option itself would change, and the server would not start.
        assert find_misplaced_directory(damaged, lambda _, value=value: value.encode()) is None, value
        found = find_misplaced_directory(damaged, lambda _: b"other")
        assert found is not None, value
        repaired = restore_original_path(damaged, found)
        assert (repaired.env.get("PGDATA"), repaired.args) == (spec.env.get("PGDATA"), spec.args)


@pytest.mark.parametrize("engine", ["mariadb", "redis"])
def test_other_added_databases_have_no_path_that_a_reference_could_move(engine):
    spec = make_database_app_spec("db", engine, engine)
    assert "/" not in "".join([*spec.env.values(), *(spec.args or ())])


@pytest.mark.parametrize("directory", [f"$({NAME})", f"{MOUNT}/$({NAME})", f"/tmp/$({NAME})"])
def test_a_directory_that_stays_in_its_volume_or_never_was_in_one_is_not_misplaced(directory):
    spec = make_server(env={"PGDATA": directory}, secrets=[DataMount(name="x", env=NAME)])
    assert find_misplaced_directory(spec, lambda _: b"other") is None
