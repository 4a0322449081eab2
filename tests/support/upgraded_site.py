"""Real daemons that start as a released version, and a user's commands for their stacks before and after an upgrade."""

import json
import shlex
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from consensus.log.feature_levels import LEVEL
from tests.support import forked
from tests.support.cluster import PROGRAM, Cluster, clean_environment
from tests.support.leaders import NOT_YET, wait_all_voting
from tests.support.released import RELEASES, released_program
from tests.support.stack_site import write_files
from tests.support.waiting import wait_until

IDLE = {"image": "busybox:local", "pull_policy": "never", "command": ["sleep", "100000"], "stop_signal": "SIGKILL"}
Containers = dict[str, set[tuple[str, str, int]]]


class UpgradedSite:
    """`client` is the command line in use, and `entry` the number of the node that gets the requests."""

    def __init__(self, cluster: Cluster, folder: Path) -> None:
        self.cluster, self.folder = cluster, folder
        self.client: Sequence[str] = cluster.program
        self.entry = 1

    def run(self, line: str, *, fails: bool = False) -> str:
        """Run `hivemind LINE`, and return all its output."""
        environment = clean_environment() | self.cluster.login_variables(self.entry)
        done = forked.run_text([*self.client, *shlex.split(line)], environment, timeout_s=240)
        assert (done.returncode != 0) == fails, f"{line}: {done.stdout}{done.stderr}"
        return done.stdout + done.stderr

    def run_in_shell(self, command: str) -> None:
        """Run a command as a user would paste it from a message."""
        environment = clean_environment() | self.cluster.login_variables(self.entry)
        script = f'hivemind() {{ {shlex.join(self.client)} "$@"; }}; {command}'
        subprocess.run(["sh", "-c", script], env=environment, cwd=self.folder, check=True, timeout=240)

    def ask(self, method: str, path: str, body: object = None) -> Any:
        with self.cluster.client(self.entry, timeout_s=120) as client:
            response = client.request(method, f"/api{path}", json=body)
        assert response.status_code < 300, f"{method} {path}: {response.text}"
        return response.json()["data"]

    def deploy(self, stack: str, project: Mapping[str, Any] | None = None, *, fails: bool = False) -> str:
        """Deploy a folder stack; without `project`, its unchanged file."""
        if project is not None:
            write_files(self.folder, {f"{stack}/compose.yaml": json.dumps(project)})
        return self.run(f"stack deploy {stack} --file {self.folder}/{stack}/compose.yaml", fails=fails)

    def create_secret(self, stack: str, name: str, value: str) -> None:
        self.ask("POST", "/security/secrets/create", {"name": name, "namespace": stack, "value": value})

    def read_environment(self, app: str) -> dict[str, str]:
        """Return the variables of a running container of ``stack/service``."""
        lines = self.run(f"exec {app} -- env").splitlines()
        return dict(line.split("=", 1) for line in lines if "=" in line)

    def find_newest_deploy(self, stack: str) -> int:
        return int(self.ask("GET", f"/stacks/{stack}/deploys")["deploys"][0]["number"])

    def list_containers(self) -> Containers:
        """Return the running containers by ``stack/service``."""
        found: Containers = {}
        for each in self.ask("GET", "/containers?limit=1000")["containers"]:
            if each["status"] == "running":
                identity = each["id"], each["started_at"], each["restart_count"]
                found.setdefault(f"{each['namespace']}/{each['app']}", set()).add(identity)
        return found

    def list_restarted(self, before: Containers) -> set[str]:
        """Return the services whose containers differ from `before`."""
        after = self.list_containers()
        return {name for name in before.keys() | after.keys() if before.get(name) != after.get(name)}

    def upgrade(self, *numbers: int) -> None:
        """Restart these nodes as today's version, one at a time. After the last node, wait for the feature level."""
        for node in map(self.cluster.node, numbers):
            assert node.sigterm() == 0
            node.argv[: len(self.cluster.program)] = PROGRAM
            node.start()
            wait_all_voting(self.cluster)
        if all(node.argv[0] == sys.executable for node in self.cluster.nodes):
            wait_until(lambda: self.ask("GET", "/cluster")["feature_level"] == LEVEL, 60, "the level", errors=NOT_YET)
            self.client = PROGRAM

    def init_backups(self) -> None:
        (self.folder / "repository").mkdir()
        (self.folder / "passphrase").write_text("a long enough passphrase")
        self.run(f"backup init {self.folder}/repository --passphrase-file {self.folder}/passphrase")


@contextmanager
def open_released_site(
    folder: Path, *, nodes: int, docker_host: str | None = None, release: str = RELEASES[7]
) -> Iterator[UpgradedSite]:
    """Start the nodes as `release`. Without `docker_host`, the nodes use the process engine."""
    with Cluster(
        data_dir=folder / "cluster",
        nodes=nodes,
        runtime="docker" if docker_host else "process",
        docker_host=docker_host,
        options=["--lost-after", "120s", "--overlay", "off"],
        program=released_program(folder / "released", release),
        executed=True,
    ) as cluster:
        wait_all_voting(cluster)
        yield UpgradedSite(cluster, folder)
