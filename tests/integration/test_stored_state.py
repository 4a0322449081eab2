"""Tests that data-dirs and backups of released versions are read completely."""

import json
import re
import sys
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest

from tests.stored import NAME, RELEASES, at_time, unpack_data_dir
from tests.stored.make import OneNode
from tests.stored.nouns import data_of
from tests.support.waiting import wait_until

OF_THE_MOMENT = {"containers", "endpoints", "running_replicas", "used_by"}
"""Fields that depend on what is running."""
OF_THIS_RUN = (
    r"/tenants/acme\.usage\.timestamp|/security/secrets\..*\.last_accessed|/cloud/pools/workers\.message"
    r"|/stacks/diary/restores\.restores\[0\]\.undo_until|/stacks/mail\.next_steps"
)
"""Paths that depend on the present time, the node's address, or the unstored files of volumes and host paths."""
NOT_RESTORED = (
    r"/cluster/join-tokens|/images/held\.images\[0\]\.(nodes|status)|/certificates\.certificates\[2\]\.\w+_at"
    r"|/stacks/diary/restores|/stacks/mail\.mounts\[0\]\.(node_id|location)"
)
"""Paths that a restore changes.

These are join tokens, images (no backup has them), the CA's certificates, stack restores, and the homes of host paths.
"""
REWORDED = {
    "app 'paused' has its data at": "paused has its data at",
    "has no copy yet": "has no replica yet",
    'NAME:/cache (see `hivemind help volumes`)"': "NAME:/cache (see `hivemind help volumes`). A new name would start"
    ' empty, so keep existing data by using the name that `hivemind volume ls` shows"',
}
"""Parts of the releases' messages → their present wording."""


def parametrize_releases(*, in_ci: list[Path]) -> pytest.MarkDecorator:
    """Run a test with each release. Those not `in_ci` are soaks."""
    cases = [pytest.param(each, marks=() if each in in_ci else pytest.mark.soak, id=each.name) for each in RELEASES]
    return pytest.mark.parametrize("release", cases)


def list_changed_paths(before: Any, now: Any, where: str) -> Iterator[str]:
    """The paths at which an answer differs from that of the released version. Additional fields are accepted."""
    match before, now:
        case dict(), dict():
            for key, value in before.items():
                if key not in OF_THE_MOMENT:
                    yield from list_changed_paths(value, now.get(key, "nothing"), f"{where}.{key}")
        case list(), list() if len(before) == len(now):
            for number, (one, other) in enumerate(zip(before, now, strict=True)):
                yield from list_changed_paths(one, other, f"{where}[{number}]")
        case _:
            if before != now:
                yield f"{where}: {before!r} was stored, {now!r} is answered"


@parametrize_releases(in_ci=[RELEASES[0], *RELEASES[-2:]])
def test_a_data_dir_is_read_completely(tmp_path: Path, release: Path) -> None:
    unpack_data_dir(release, tmp_path / NAME)
    with OneNode(tmp_path, program=make_program_with_fixed_clock(release)) as cluster:
        assert_state_unchanged(cluster, release, OF_THIS_RUN)
        if "/apps/database" in load_responses(release):
            # It starts only if its secret can be decrypted.
            wait_until(lambda: _has_read_secret(cluster, release), 60, "the start of the app with a secret")


@parametrize_releases(in_ci=[RELEASES[0], RELEASES[-1]])
def test_a_backup_can_start_a_new_cluster(tmp_path: Path, release: Path) -> None:
    cluster = OneNode(tmp_path, program=make_program_with_fixed_clock(release))
    command = ["admin", "restore", str(release / "backup"), "--name", NAME, "--data-dir", str(cluster.node(1).data_dir)]
    done = cluster.cli(1, *command, "--key-from", str(unpack_data_dir(release, tmp_path / "keys")))
    assert done.returncode == 0, done.stderr
    with cluster:
        assert_state_unchanged(cluster, release, f"{OF_THIS_RUN}|{NOT_RESTORED}")


def _has_read_secret(cluster: OneNode, release: Path) -> bool:
    rows = load_responses(release)["/security/secrets"]["secrets"]
    (before,) = (row for row in rows if (row["namespace"], row["name"]) == ("default", "password"))
    with cluster.client(1) as client:
        return bool(data_of(client.get("/api/security/secrets/password"))["last_accessed"] != before["last_accessed"])


def make_program_with_fixed_clock(release: Path) -> tuple[str, ...]:
    """The hivemind program with its clock set to the time of the last stored request."""
    created_at = load_responses(release)["/deployments"]["deployments"][0]["created_at"]
    return sys.executable, at_time.__file__, str(datetime.fromisoformat(created_at).timestamp())


def load_responses(release: Path) -> dict[str, Any]:
    text = (release / "answers.json").read_text()
    for before, now in REWORDED.items():
        text = text.replace(before, now)
    return json.loads(text)


def _drop_newer_settings(now: dict[str, Any], before: dict[str, Any]) -> None:
    """Settings that the release did not have are accepted like additional fields, if they have their defaults."""
    known = {each["key"] for each in before["settings"]}
    for newer in [each for each in now["settings"] if each["key"] not in known and each["set_at"] is None]:
        now["settings"].remove(newer)
        now["total"] -= 1
        now["pagination"]["total"] -= 1


def assert_state_unchanged(cluster: OneNode, release: Path, ignored: str) -> None:
    """Compares all answers, after the replicas run again. `ignored` matches the paths that may differ."""
    answers = load_responses(release)
    differences: list[str] = []

    def whole() -> bool:
        with cluster.client(1) as client:
            # What was stored has no files of volumes, so their replicas wait.
            for volume in data_of(client.get("/api/volumes"))["volumes"]:
                if volume["status"] == "missing":
                    data_of(client.post(f"/api/volumes/{volume['name']}/reset?namespace={volume['namespace']}"))
            now = {path: data_of(client.get(f"/api{path}")) for path in answers}
        if "/config" in answers:
            _drop_newer_settings(now["/config"], answers["/config"])
        lines = (line for path, was in answers.items() for line in list_changed_paths(was, now[path], path))
        differences[:] = [line for line in lines if not re.match(ignored, line)]
        return not differences

    try:
        wait_until(whole, 60, "the stored state")
    except AssertionError as error:
        raise AssertionError("\n".join(differences)) from error
