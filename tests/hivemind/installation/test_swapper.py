"""Tests the daemon's checks before it hands a new version to the upgrade watcher, and its reports during the trial."""

import gzip
import json
import os
import sys
from contextlib import asynccontextmanager
from dataclasses import asdict

import pytest

from consensus.log import feature_levels
from consensus.model.node import NodeFacts
from hivemind.installation import method, program, swapper, watcher
from hivemind.installation.services import Method, SwapRequest, SwapState
from hivemind.node.host import facts, stored_engine
from runtime.container_access import GatewayError, NodeUnreachable
from tests.hivemind.installation.machines import pack_program

REQUEST = SwapRequest(source="n1", digest="new")


def make_program_archive(source):
    """An archive of a program that runs `source` when it is asked for its digest."""
    return gzip.compress(pack_program(more_files={"program/hivemind/installation/program.py": source}))


def write_record(folder, state, new="next"):
    record = watcher.Record(state, "new", 1.0, new, "old", "hivemind", "config", "unit")
    (folder / "swap.json").write_text(json.dumps(asdict(record)))


class Node:
    """A daemon in the folder `old`. Its source sends `archive`, and its watcher only records the swap."""

    def __init__(self, folder, monkeypatch):
        self.folder, self.archive, self.begun, self.main_pid = (
            folder,
            make_program_archive("print('new')"),
            [],
            os.getpid(),
        )
        (folder / "old/bin").mkdir(parents=True)
        (folder / "old/bin/python").symlink_to(os.path.realpath(sys.executable))
        self.swapper = swapper.Swapper(self, "1.0", folder / "old")
        run = swapper._run_command

        async def run_without_systemd(*command):
            if command[0] == "systemctl":
                return str(self.main_pid)
            if "begin" not in command:
                return await run(*command)
            self.begun.append(command[command.index("begin") + 1 :])
            write_record(folder, watcher.TRYING)
            return ""

        monkeypatch.setattr(swapper, "_run_command", run_without_systemd)
        monkeypatch.setattr(swapper, "_MIN_FREE_MIB", 0)
        monkeypatch.setattr(program, "compute_digest", lambda: "old")
        monkeypatch.setattr(method, "COMMAND", folder / "old/bin/hivemind")
        monkeypatch.setattr(sys, "argv", ["hivemind", "daemon", "--config", "config"])

    @asynccontextmanager
    async def call_streaming(self, node_id, service, request):
        async def read():
            yield self.archive

        if self.archive is None:
            raise NodeUnreachable(f"node {node_id} does not respond")
        yield read()


@pytest.fixture
def node(tmp_path, monkeypatch):
    return Node(tmp_path, monkeypatch)


@pytest.mark.slow
async def test_a_verified_version_is_handed_to_the_watcher_once(node):
    swap = await node.swapper.begin(REQUEST)
    assert swap.state is SwapState.TRYING
    assert await node.swapper.begin(REQUEST) == (await node.swapper.describe()).swap == swap
    ((folder, new, *rest),) = node.begun
    assert (folder, rest) == (str(node.folder), ["old", "new", str(method.COMMAND), "config"])
    assert list((node.folder / new).rglob("program.*.pyc"))
    with pytest.raises(GatewayError, match="another upgrade"):
        await node.swapper.begin(SwapRequest(source="n1", digest="third"))


@pytest.mark.parametrize(
    ("archive", "problem"),
    [
        (None, "cannot be downloaded: node n1 does not respond"),
        (make_program_archive("print('new')")[:-60], "not a Hivemind archive"),
        (make_program_archive("print('other')"), "expected build new from node n1, got other"),
        (make_program_archive("import missing"), "does not run on this machine: ModuleNotFoundError"),
    ],
    ids=["away", "cut", "other", "broken"],
)
async def test_an_invalid_version_leaves_nothing_behind(node, archive, problem):
    node.archive = archive
    with pytest.raises(GatewayError, match=problem) as raised:
        await node.swapper.begin(REQUEST)
    assert not isinstance(raised.value, NodeUnreachable)
    assert (node.begun, os.listdir(node.folder)) == ([], ["old"])


@pytest.mark.parametrize(
    "obstacle", ["does not run as hivemind.service", "differs from the version", "free space", "script"]
)
async def test_a_node_with_a_blocker_reports_it_and_refuses_to_upgrade(node, obstacle, monkeypatch):
    assert (await node.swapper.describe()).obstacle == ""
    match obstacle:
        case "differs from the version":
            monkeypatch.setattr(method, "COMMAND", node.folder / "other/bin/hivemind")
        case "free space":
            monkeypatch.setattr(swapper, "_MIN_FREE_MIB", 1 << 60)
        case "script":
            node.swapper = swapper.Swapper(node, "1.0", None)
        case _:
            node.main_pid = 0
    assert obstacle in (await node.swapper.describe()).obstacle
    with pytest.raises(GatewayError, match=obstacle):
        await node.swapper.begin(REQUEST)
    assert node.begun == []


@pytest.mark.parametrize("new", ["own", "other"])
@pytest.mark.parametrize("state", SwapState)
def test_the_feature_level_rises_only_when_rollback_is_no_longer_possible(state, new, tmp_path, monkeypatch):
    before = NodeFacts(address="a", api_port=1, peer_port=2, feature_level=feature_levels.LEVEL - 1)
    stored_engine.save(tmp_path, stored_engine.StoredEngine(docker_host="", facts=before))
    monkeypatch.setattr(method, "find_installation_folder", lambda: tmp_path / "own")
    write_record(tmp_path, state, new)
    is_held = new == "own" and not state.is_final
    assert facts._find_feature_level_to_report(tmp_path) == feature_levels.LEVEL - is_held


@pytest.mark.parametrize(
    ("prefix", "files", "expected"),
    [
        ("/usr/local/lib/hivemind/0.1.0-abc", [".dockerenv"], Method.SCRIPT),
        ("/opt/hivemind", [], Method.DEB),
        ("/opt/hivemind", [".dockerenv"], Method.CONTAINER),
        ("", ["uv-receipt.toml"], Method.UV),
        ("", ["pyproject.toml", "scripts/install", ".dockerenv"], Method.CLONE),
        ("", [], Method.OTHER),
    ],
)
def test_the_installation_method_is_detected(prefix, files, expected, tmp_path, monkeypatch):
    (tmp_path / "scripts").mkdir()
    for name in files:
        (tmp_path / name).touch()
    monkeypatch.setattr(sys, "prefix", prefix or str(tmp_path))
    monkeypatch.setattr(method, "_SOURCES", tmp_path)
    monkeypatch.setattr(method, "_CONTAINER_MARKS", [tmp_path / ".dockerenv"])
    monkeypatch.delenv("NOTIFY_SOCKET", raising=False)
    assert method.detect_install_method() is expected
