"""The two sides of the comparison: a host with docker compose, and a host with a cluster of one node."""

import shlex
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Sequence
from pathlib import Path

from runtime import labels
from tests.compared.project import Behaviour, Step
from tests.e2e.lab_cluster import LabCluster
from tests.lab.host import Host

NOT_RUNNING = "not running"
_SEPARATOR = "=-=-="


class Side(ABC):
    """Runs one project at a time. `said` is what it has printed before it acted, and `output` all that it printed."""

    def __init__(self, host: Host, folder: Path) -> None:
        self.host = host
        self._parent = folder
        self.name = self.said = self.output = self._result = ""

    @property
    def folder(self) -> Path:
        return self._parent / self.name

    def begin(self, name: str, compose: str) -> None:
        self.name, self.said, self.output = name, "", ""
        self._write("compose.yaml", compose)

    def take(self, step: Step) -> None:
        for name, text in step.files.items():
            self._write(name, text)
        for service, command in step.before.items():
            self.host.docker("exec", self.find_container(service), "sh", "-c", command)
        if step.do == "power cut":
            self.cut_power()
        for verb in {"stop and start": ("stop", "start"), "power cut": (), "wait": ()}.get(step.do, (step.do,)):
            done = self.run(verb)
            self.output += f"$ {verb}\n{done.stdout}{done.stderr}"
            self._result = "fails" if done.returncode else "succeeds"

    def observe(self, behaviours: Sequence[Behaviour]) -> dict[str, str]:
        """Return the observations by `what`, with white space collapsed."""
        seen = {}
        for service in {behaviour.service for behaviour in behaviours}:
            own = [behaviour for behaviour in behaviours if behaviour.service == service]
            container = self.find_container(service) if service else ""
            # One exec and one inspect for each service: starting them is most of the test's time.
            if inside := [behaviour for behaviour in own if behaviour.run]:
                script = f"; echo {_SEPARATOR}; ".join(f"sh -c {shlex.quote(each.run)} 2>&1" for each in inside)
                seen |= self._split(inside, container and self._docker("exec", container, "sh", "-c", script))
            if inspected := [behaviour for behaviour in own if behaviour.inspect]:
                template = "\n" + _SEPARATOR.join(behaviour.inspect for behaviour in inspected)
                seen |= self._split(inspected, container and self._docker("inspect", "-f", template, container))
        for behaviour in behaviours:
            if behaviour.host:
                command = f"cd {self.folder}; exec 2>&1; {behaviour.host}"
                seen[behaviour.what] = self.host.exec("sh", "-c", command, check=False)
        return {each.what: " ".join(seen.get(each.what, self._result).split()) for each in behaviours}

    def find_container(self, service: str) -> str:
        """Return the id of a running container of the service, or ""."""
        filters = [f"--filter=label={label}" for label in self.list_labels(service)]
        return next(iter(self.host.docker("ps", "-q", *filters).split()), "")

    def _docker(self, *arguments: str) -> str:
        return self.host.docker(*arguments, check=False) + " "

    def _split(self, behaviours: Sequence[Behaviour], output: str) -> dict[str, str]:
        parts = output.split(_SEPARATOR)
        # The container may have ended meanwhile.
        parts = parts if output and len(parts) == len(behaviours) else [NOT_RUNNING] * len(behaviours)
        return {behaviour.what: part for behaviour, part in zip(behaviours, parts, strict=True)}

    def _write(self, name: str, text: str) -> None:
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        path.chmod(0o755 if text.startswith("#!") else 0o600 if name.endswith(".key") else 0o644)

    @abstractmethod
    def run(self, verb: str) -> subprocess.CompletedProcess[str]:
        """Carry out up, restart, stop, start or down."""

    @abstractmethod
    def cut_power(self) -> None:
        """Turn the host off and on."""

    @abstractmethod
    def list_labels(self, service: str) -> list[str]:
        """Return the labels of the service's containers, as NAME=VALUE."""


class ComposeSide(Side):
    def __init__(self, host: Host, folder: Path, program: str) -> None:
        super().__init__(host, folder)
        self._program = program

    def run(self, verb: str) -> subprocess.CompletedProcess[str]:
        options = {"up": ["--detach", "--remove-orphans"], "down": ["--volumes"]}.get(verb, [])
        argv = ["env", "DOCKER_HOST=unix:///run/docker.sock", self._program, "--project-directory", str(self.folder)]
        return subprocess.run(self.host.argv([*argv, verb, *options]), capture_output=True, text=True, timeout=600)

    def cut_power(self) -> None:
        self.host.kill_host()
        self.host.start_host()
        self.host.start_engine()

    def list_labels(self, service: str) -> list[str]:
        return [f"com.docker.compose.project={self.name}", f"com.docker.compose.service={service}"]


class HivemindSide(Side):
    def __init__(self, cluster: LabCluster, folder: Path) -> None:
        super().__init__(cluster.node(1).host, folder)
        self._cluster = cluster

    def run(self, verb: str) -> subprocess.CompletedProcess[str]:
        file = ("-f", str(self.folder / "compose.yaml"))
        if verb == "up":
            plan = self._cluster.cli(1, "stack", "diff", self.name, *file)
            self.said += plan.stdout + plan.stderr
        arguments = {"up": ["deploy", self.name, *file, "--timeout", "300"], "down": ["rm", self.name, "--volumes"]}
        return self._cluster.cli(1, "stack", *arguments.get(verb, [verb, self.name]), timeout_s=600)

    def cut_power(self) -> None:
        self.host.kill_host()
        self._cluster.restart_host(1)
        self._cluster.wait_ready([1])

    def list_labels(self, service: str) -> list[str]:
        return [f"{labels.APP}={self.name}/{service}"]
