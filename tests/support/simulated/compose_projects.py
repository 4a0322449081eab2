"""A project that docker compose runs on a simulated engine, and the folder from which a stack adopts it."""

import hashlib
import json
import os
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from runtime.engine.base import ContainerPort, ContainerSpec, Mount
from tests.support.simulated.cluster import SimulatedCluster


class ComposeProject:
    """`containers` has the engine's ids by service. `services` are those of the compose file."""

    def __init__(self, cluster: SimulatedCluster, name: str, folder: Path, node: int = 1) -> None:
        self.cluster, self.name, self.folder, self.node = cluster, name, folder, cluster.node(node)
        self.containers: dict[str, str] = {}
        self.services: dict[str, dict[str, Any]] = {}
        self.volumes: dict[str, Any] = {}
        self.networks: dict[str, Any] = {}
        folder.mkdir(exist_ok=True)

    def add_service(
        self,
        service: str,
        command: Sequence[str],
        volumes: Sequence[str] = (),
        *,
        restart: str = "always",
        port: int | None = None,
        after: str = "",
        network: str = "",
        labels: Mapping[str, str] = {},
    ) -> None:
        """Add a service to the file, and start its container. `volumes` are in the short syntax."""
        self.services[service] = {"image": "app", "command": list(command), "restart": restart, "volumes": [*volumes]}
        self.services[service] |= {"ports": [f"{port}:80"]} if port else {}
        self.services[service] |= {"depends_on": [after]} if after else {}
        self.services[service] |= {"networks": [network]} if network else {}
        self.networks |= {network: {"external": True}} if network else {}
        own = {"project": self.name, "service": service, "oneoff": "False", "depends_on": after}
        own |= {"project.working_dir": str(self.folder)}
        spec = ContainerSpec(
            name=f"{self.name}-{service}-1",
            image="app",
            args=tuple(command),
            network=network or f"{self.name}_default",
            labels={**{f"com.docker.compose.{key}": value for key, value in own.items()}, **labels},
            mounts=tuple(self._make_mount(service, each) for each in volumes),
            ports=(ContainerPort(container_port=80, host_port=port),) if port else (),
        )
        engine = self.node.engine
        self.containers[service] = engine_id = self.cluster.loop.run(lambda: engine.create(spec))
        engine.restart_policies[engine_id] = restart
        self.cluster.loop.run(lambda: engine.start(engine_id))

    def _make_mount(self, service: str, text: str) -> Mount:
        source, _, target = text.removesuffix(":ro").rpartition(":")
        if source.startswith((".", "/")):
            if not (path := self.folder / source).exists():
                path.mkdir(parents=True)
            return Mount(kind="bind", source=os.path.normpath(path), target=target, read_only=text.endswith(":ro"))
        name = f"{self.name}_{source}" if source else hashlib.sha256(f"{self.name}{service}{text}".encode()).hexdigest()
        self.volumes |= {source: {}} if source else {}
        labels = {"com.docker.compose.project": self.name} if source else {}
        self.cluster.loop.run(lambda: self.node.engine.create_volume(name, labels=labels))
        return Mount(kind="volume", source=name, target=target)

    def locate_old(self, service: str, target: str) -> Path:
        """Return the directory that a container of the project has at `target`."""
        engine = self.node.engine
        (mount,) = (each for each in engine.specs[self.containers[service]].mounts if each.target == target)
        return Path(mount.source if mount.kind == "bind" else engine.volumes[mount.source].path)

    def locate_new(self, service: str, target: str) -> Path:
        """Return the directory that the stack's running container has at `target`."""
        (process,) = (each for each in self.list_new() if each.spec.labels["hivemind.app"].endswith(service))
        return Path(process.volumes[target])

    def list_old(self) -> dict[str, tuple[bool, str]]:
        """Return by service whether the project's container runs, and its restart policy."""
        engine = self.node.engine
        return {
            service: (engine.containers[engine_id].status == "running", engine.restart_policies[engine_id])
            for service, engine_id in self.containers.items()
        }

    def list_new(self) -> list[Any]:
        """Return the running processes of the stack."""
        running = self.cluster.list_running()
        return [each for each in running if each.spec.labels.get("hivemind.app", "").startswith(f"{self.name}/")]

    def run(self, *arguments: str, node: int | None = None) -> subprocess.CompletedProcess[str]:
        """Write the file, and run `hivemind stack …` with it."""
        file = self.folder / "compose.yaml"
        parts = {"services": self.services, "volumes": self.volumes, "networks": self.networks}
        file.write_text(json.dumps({"name": self.name, **parts}))
        return self.cluster.cli(node or self.node.number, "stack", *arguments, "-f", str(file))

    def reboot(self) -> None:
        """End all containers of the node, whose daemon is down, and start those that Docker would start."""
        engine, before = self.node.engine, self.list_old()
        self.cluster.loop.call(engine.kill_all)
        for service, engine_id in self.containers.items():
            was_running, policy = before[service]
            if policy == "always" or (was_running and policy != "no"):
                self.cluster.loop.run(engine.start, engine_id)
