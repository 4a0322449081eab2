"""The projects of the stacks `photos` and `gallery`, their containers, and the checks that ask the cluster about them.

Both projects are on node 1, from where the real command line deploys them. With the source `folder`, both mount
``../shared``. With `host-path`, they mount a path that each node has on a disk of its own. If the history's volumes
have copies, `photos` then also has a replicated volume, which takes it along to another node.
"""

import json
import shutil
import subprocess
from collections import Counter
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
import trio

from runtime import labels
from tests.sim.cluster.edits.machines import Machines
from tests.sim.cluster.edits.projects import HOME, HOST, Create
from tests.sim.cluster.histories.files import NEIGHBOURS, FileLedger, Writer, find_unreported_move
from tests.sim.cluster.histories.project import PROGRESS_DEADLINE_S
from tests.sim.cluster.histories.record import Record
from tests.support.simulated.programs import Process

if TYPE_CHECKING:
    from tests.sim.cluster.histories.settled import Complaint
    from tests.sim.cluster.histories.user import User

FOLDER = "../shared"
SERVICE = "uploads"
_TARGET = "/files"
_MEDIA = HOST / "media"
_WRITE_PAUSE_S = 1.0


class Neighbours:
    """`host_path` is the path as the compose files and the cluster name it."""

    def __init__(self, record: Record, root: Path, patch: pytest.MonkeyPatch) -> None:
        self.ledger = FileLedger(record)
        self._record = record
        self._machines = Machines(root, patch)
        self._machines.change(Create(HOME / "shared", has_files=True))
        self.host_path = str(self._machines.locate("server", _MEDIA))
        self._versions = Counter[str]()
        # The command line replaces this process's environment and output while it runs.
        self._terminal = trio.Lock()

    async def run_writer(self, process: Process) -> int:
        (mount,) = (each for each in process.spec.mounts if each.target == _TARGET)
        folder = self._machines.locate_mount(process, _TARGET)
        assert folder is not None
        writer = Writer(process.spec.labels[labels.APP].partition("/")[0], mount.name, folder, process)
        self.ledger.add(writer)
        while True:
            self.ledger.write(writer)
            await trio.sleep(_WRITE_PAUSE_S)

    async def deploy(self, user: User, stack: str) -> subprocess.CompletedProcess[str]:
        """Submit the next version of a project."""
        async with self._terminal:
            self._versions[stack] += 1
            file = self._machines.locate("server", HOME / stack / "compose.yaml")
            file.parent.mkdir(exist_ok=True)
            file.write_text(json.dumps(self._make_compose(stack)))
            words = ("stack", "deploy", stack, "-f", str(file), "--detach", "--atomic")
            return await trio.to_thread.run_sync(user.cluster.cli, user.choose_node(), *words)

    def copy_files(self, node: int) -> None:
        """Add the files that each stack has last had at the host path to those of a node."""
        target = self._machines.locate("server" if node == 1 else f"node-{node}", _MEDIA)
        for writer in filter(None, map(self.ledger.find_last_writer, NEIGHBOURS)):
            if writer.folder != target:
                shutil.copytree(writer.folder, target, dirs_exist_ok=True)

    def _make_compose(self, stack: str) -> dict[str, Any]:
        history = self._record.history
        is_replicated = (history.source, history.volume, stack) == ("host-path", "copies", NEIGHBOURS[0])
        volumes = {"index": {"x-hivemind": {"copies": 2}}} if is_replicated else {}
        source = FOLDER if history.source == "folder" else self.host_path
        service = {
            "image": "uploads:1",
            "command": ["upload", str(self._versions[stack])],
            "restart": "unless-stopped",
            "volumes": [f"{source}:{_TARGET}", *(f"{name}:/{name}" for name in volumes)],
            "x-hivemind": {"progress_deadline": f"{PROGRESS_DEADLINE_S}s"},
        }
        return {"services": {SERVICE: service}, "volumes": volumes}

    async def check_moves(self, user: User) -> None:
        """Compare each move away from a host path with the cluster's alerts."""
        while True:
            await trio.sleep(1)
            while self.ledger.moves:
                move = self.ledger.moves.pop(0)
                node = user.cluster.node(move.before.writer.node).name
                if complaint := find_unreported_move(move, self.host_path, node, await list_open_alerts(user)):
                    self._record.fail("files-stay", complaint)

    async def find_false_status(self, user: User) -> Complaint | None:
        """Each stack runs, or has a next step that addresses the cause. Both have the same files, or that is known."""
        for name in NEIGHBOURS:
            stack = await user.get(f"/stacks/{name}", consistent="true")
            if stack is None or not stack["services"] or self.ledger.find_writer(name):
                continue
            steps, status = stack["next_steps"], stack["summary"]["message"]
            if not steps:
                return "advice-works", f"{name} is down, and the status has no next step: {status}"
            waits = await self._explain_wait(user, name)
            if "`hivemind node activate" in waits and (steps[0]["command"] or [])[:2] != ["node", "activate"]:
                return "advice-works", f"{name} waits, because {waits}; but the next step is: {steps[0]['text']}"
        return self.ledger.find_unreported_split(await list_open_alerts(user))

    async def _explain_wait(self, user: User, stack: str) -> str:
        app = await user.get(f"/apps/{SERVICE}", namespace=stack, consistent="true") or {}
        return " ".join(each.get("message") or "" for each in app.get("containers", ()))


async def list_open_alerts(user: User) -> list[Any]:
    return [each for each in await user.list("/alerts", consistent="true") if each["status"] != "resolved"]
