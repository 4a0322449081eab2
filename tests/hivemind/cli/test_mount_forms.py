"""Tests anonymous volumes in flags and app files, and the warning about them."""

from typing import Any

import click
import pytest
from click.testing import CliRunner

from consensus.commands import ClaimAnonymousVolumes
from hivemind.cli.specs.mount_syntax import MOUNT_OPTIONS, apply_mount_flags, expand_short_mount_syntax
from tests.hivemind.cli.test_namespaces import Hivemind, bridge, hivemind, world

__all__ = ["bridge", "hivemind", "world"]


def with_flags(body: dict[str, Any], *flags: str) -> dict[str, Any]:
    def add(**options: Any) -> None:
        apply_mount_flags(body, **options)

    command: Any = add
    for option in MOUNT_OPTIONS:
        command = option(command)
    done = CliRunner().invoke(click.command()(command), flags)
    assert done.exit_code == 0, done.output
    return body


@pytest.mark.parametrize("flags", [("-v", "/data"), ("--mount", "target=/data"), ("--mount", "type=volume,dst=/data")])
def test_a_path_without_a_source_is_an_anonymous_volume(flags: tuple[str, ...]) -> None:
    assert with_flags({}, *flags) == {"anonymous_volumes": ["/data"]}


def test_a_named_volume_takes_the_place_of_an_anonymous_one() -> None:
    body = with_flags({"anonymous_volumes": ["/data", "/logs"]}, "-v", "db-1-5f3a9c01be:/data")
    assert body == {"anonymous_volumes": ["/logs"], "volumes": [{"name": "db-1-5f3a9c01be", "mount_path": "/data"}]}


def test_an_app_file_accepts_both_mount_syntaxes() -> None:
    body = {"volumes": ["/data"], "anonymous_volumes": ["/logs"]}
    expand_short_mount_syntax(body)
    assert body == {"volumes": [], "anonymous_volumes": ["/logs", "/data"]}


async def test_wait_warns_about_volumes_detected_only_by_the_node(world: Any, hivemind: Hivemind) -> None:
    (task_id,) = await world.deploy("db", replicas=1, image="postgres")
    assert "warning" not in (await hivemind("wait", "db")).output
    await world.propose(ClaimAnonymousVolumes("node-1", task_id, "", ["/rows"]))
    assert (await hivemind("wait", "db")).output.count("warning: db has its data at /rows") == 1
