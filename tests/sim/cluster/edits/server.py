"""A simulated node on which a user deploys projects from folders."""

import itertools
import json
import re
import shlex
from contextlib import chdir
from pathlib import Path

from tests.support.simulated.cluster import SimulatedCluster

NUMBERS = itertools.count(1)
SLEEP = ["sleep", "86400"]


class Server:
    """A node, on which a user deploys projects. Stacks are named after their folders."""

    def __init__(self, cluster: SimulatedCluster, root: Path) -> None:
        self.cluster, self.root, self.name = cluster, root, f"www{next(NUMBERS)}"

    def create(self, parent: str, *, name: str = "", file: str = "") -> Path:
        (folder := self.root / parent / (name or self.name)).joinpath("data").mkdir(parents=True)
        if file:
            (folder / "data" / file).write_text(parent)
        return folder

    def deploy(self, folder: Path, *words: str, code: int = 0, **mounts: str) -> str:
        services = {name: {"image": "app", "command": SLEEP, "volumes": [each]} for name, each in mounts.items()}
        (folder / "compose.yaml").write_text(json.dumps({"services": services}))
        with chdir(folder):
            return self.run("stack", "deploy", *words, code=code)

    def run(self, *words: str, code: int = 0) -> str:
        done = self.cluster.cli(1, *words)
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr

    def locate(self, app: str) -> Path:
        """Return the directory that an app's container has at `/d`."""
        *_, process = (each for each in self.cluster.list_running() if each.spec.labels.get("hivemind.app") == app)
        (mount,) = (each for each in process.spec.mounts if each.target == "/d")
        return Path(process.volumes["/d"] if mount.kind == "volume" else mount.source)

    def read(self, app: str) -> list[str]:
        return sorted(each.name for each in self.locate(app).iterdir())

    def start(self, folder: Path) -> None:
        """Deploy a project whose service `crm` writes the file `customers` to `./data`."""
        self.deploy(folder, crm="./data:/d")
        (self.locate(f"{self.name}/crm") / "customers").write_text("written")


def list_commands(output: str) -> list[list[str]]:
    return [shlex.split(each) for each in re.findall(r"Step \d: .* Run `hivemind (.*)`", output)]
