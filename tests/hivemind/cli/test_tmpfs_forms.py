"""Tests that the CLI and Compose files parse tmpfs options in the same way."""

from itertools import product

import click
import msgspec
import pytest

from api.formats.compose.model import ComposeService
from api.formats.compose.service import ServiceTranslator
from consensus.encoding.expansion_limits import ExpansionBudget
from consensus.model.mounts import ScratchMount
from hivemind.cli.specs.mount_syntax import parse_mounts

VALID = ("", "rw", "noexec", "exec", "size=1m", "mode=700", "mode=1777", "mode=01777", "uid=5", "gid=6")


def map_service(text):
    mapping = ServiceTranslator("web", ComposeService(image="x", tmpfs=[text]), "shop", ExpansionBudget("ports"))
    return mapping.make_app().scratch, mapping.notes


def test_compose_and_cli_tmpfs_options_give_the_same_mount():
    for options in product(VALID, repeat=2):
        text = f"/tmp:{','.join(options)}"
        flag = msgspec.convert(parse_mounts([], [("--tmpfs", text)])["scratch"], list[ScratchMount])
        assert map_service(text) == (flag, []), text


@pytest.mark.parametrize(
    ("option", "refused"), [("nr_inodes=9", False), ("ro", False), ("uid=x", True), ("size", True), ("mode=", True)]
)
def test_unknown_tmpfs_options_are_ignored_by_compose_and_rejected_by_the_cli(option, refused):
    assert [note.refused for note in map_service(f"/tmp:{option}")[1]] == [refused]
    with pytest.raises(click.UsageError, match="--tmpfs: expected PATH"):
        parse_mounts([], [("--tmpfs", f"/tmp:{option}")])
