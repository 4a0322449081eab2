"""Where the applications run: on Hivemind with default settings, or under docker compose behind Traefik."""

import json
import os
import re
import secrets
import shutil
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

import yaml

from tests.applications import guestbook, images
from tests.applications.application import Application
from tests.applications.visitor import WAIT_S, Visitor
from tests.e2e.copied_databases import remove_pools
from tests.e2e.lab_cluster import LabCluster
from tests.lab.host import Host
from tests.lab.lab import Lab
from tests.support import traefik
from tests.support.cluster import NO_WATCH
from tests.support.docker_registry import DockerRegistry
from tests.support.token_server import write_certificate
from tests.support.waiting import wait_until

_HERE = Path(__file__).parent


@contextmanager
def open_platform[P: "Platform"](kind: type[P], folder: Path, hosts: int = 1) -> Iterator[P]:
    """Start a platform on new hosts, which trust a new registry. Prints the containers' logs after a failure."""
    (folder / "registry").mkdir(parents=True)
    with ExitStack() as resources:
        resources.callback(remove_pools, folder / "cluster")
        resources.callback(shutil.rmtree, folder / "registry")
        lab = resources.enter_context(Lab(hosts, engines=False))
        registry = DockerRegistry(folder / "registry", tokens=True, tls=True, address=lab.place.observer)
        resources.enter_context(registry)
        platform = kind(lab, registry, folder, resources)
        platform.start()
        try:
            yield platform
        except BaseException:
            for host in filter(Host.init_pid, lab.hosts):
                script = 'docker ps -a; for id in $(docker ps -aq); do echo "==> $id"; docker logs -n 20 $id; done 2>&1'
                print(host.exec("env", "-u", "DOCKER_HOST", "sh", "-c", script, check=False))
            raise


class Platform(ABC):
    def __init__(self, lab: Lab, registry: DockerRegistry, folder: Path, resources: ExitStack) -> None:
        self.lab, self.registry, self.folder, self._resources = lab, registry, folder, resources
        self._ca = folder / "ca.pem"

    def install[A: Application](self, kind: type[A]) -> A:
        """Push release 1, deploy it as a stack of its own name, and wait until its domain serves it."""
        for image in kind.images:
            images.push(self.registry, image, 1 if image == kind.images[0] else None)
        source = self.folder / kind.name
        if (project := _HERE / "projects" / kind.name).exists():
            shutil.copytree(project, source)
            passwords = f"SECRET_KEY={secrets.token_hex()}\nDB_PASSWORD={secrets.token_hex()}\n"
            (source / ".env").write_text(f"DOMAIN={kind.name}.example.com\n{passwords}")
        else:
            source.mkdir()
            shutil.copy(_HERE / "templates" / f"{kind.name}.yaml", source)
        for file in filter(Path.is_file, source.iterdir()):
            file.write_text(file.read_text().replace("REGISTRY/", f"{self.registry.host}/library/"))
        return self.visit(kind, kind.name, self._deploy(kind))

    def visit[A: Application](self, kind: type[A], stack: str, login: dict[str, str]) -> A:
        """Return the application at STACK.example.com, once it is served."""
        visitor = self._resources.enter_context(Visitor(f"{stack}.example.com", self.lab.host(1).address, self._ca))
        (home := self.folder / f"{stack}-user").mkdir()
        application = kind(visitor, login, home)
        application.wait_until_served()
        return application

    def publish(self, application: Application, release: int) -> None:
        """Make a new release available: move the image's tag, or change the project's source."""
        if self.find_template(application.name):
            images.push(self.registry, application.images[0], release)
        else:
            guestbook.write_release(self.folder / application.name, release)

    def find_template(self, name: str) -> Path | None:
        return next((self.folder / name).glob(f"{name}.yaml"), None)

    def list_running_releases(self) -> set[int]:
        label = f'{{{{.Label "{images.RELEASE_LABEL}"}}}}'
        return {int(word) for host in self.lab.hosts for word in host.docker("ps", "--format", label).split()}

    def reboot(self) -> None:
        """Shut down all hosts at once, and start them again."""
        with self.trust_registry(), ThreadPoolExecutor() as pool:
            list(pool.map(self._shut_down, self.lab.hosts))
            for host in self.lab.hosts:
                host.kill_host()
                host.start_host()
            list(pool.map(self._boot, self.lab.hosts))

    @contextmanager
    def trust_registry(self) -> Iterator[None]:
        """Engines and daemons must be started in this block."""
        with patch.dict(os.environ, SSL_CERT_FILE=str(self.registry.certificate)):
            yield

    @abstractmethod
    def start(self) -> None: ...

    @abstractmethod
    def update(self, application: Application) -> None:
        """Deploy the published release, and wait for it."""

    @abstractmethod
    def wait_until_healthy(self) -> None:
        """Wait until the platform itself reports no problem."""

    @abstractmethod
    def _deploy(self, kind: type[Application]) -> dict[str, str]:
        """Deploy for the first time, and return the variables of the login."""

    @abstractmethod
    def _shut_down(self, host: Host) -> None: ...

    @abstractmethod
    def _boot(self, host: Host) -> None: ...


class Hivemind(Platform):
    cluster_class = LabCluster

    def start(self) -> None:
        self._resources.enter_context(patch.dict(NO_WATCH, clear=True))
        self.cluster = self.cluster_class(
            self.lab, data_dir=self.folder / "cluster", rate_limited=True, timeout_s=WAIT_S
        )
        with self.trust_registry():
            for host in self.lab.hosts:
                host.start_engine()
            self._resources.enter_context(self.cluster)
        # The only setting that is not the default: the hosts do not reach Let's Encrypt.
        self.run("admin", "config", "set", "domains.acme_directory", "cluster")
        self._ca.write_text(self.run("admin", "ca", "--data-dir", str(self.cluster.node(1).data_dir)))

    def run(self, *arguments: str, status: int = 0) -> str:
        """Run a command, assert its exit status, and return its output."""
        done = self.cluster.cli(1, *arguments, timeout_s=3 * WAIT_S)
        print(f"$ hivemind {' '.join(arguments)}\n{done.stderr}{done.stdout}")
        assert done.returncode == status, done.stderr + done.stdout
        return done.stderr + done.stdout

    def update(self, application: Application) -> None:
        if self.find_template(application.name):
            self.run("catalog", "upgrade", application.name)
        else:
            self._deploy(type(application))

    def destroy(self) -> None:
        """Power off all hosts, and erase their disks."""
        for host in self.lab.hosts:
            host.kill_host()
        for host in self.lab.hosts:
            for disk in (host.folder / "docker", host.folder / "containerd", self.cluster.node(host.number).data_dir):
                shutil.rmtree(disk)

    def get(self, path: str, **query: str) -> Any:
        """The daemons have the default rate limit, which long waits reach."""
        with self.cluster.client(1, timeout_s=WAIT_S) as client:
            while (response := client.get(f"/api{path}", params=query | {"consistent": "true"})).status_code == 429:
                time.sleep(float(response.headers["Retry-After"]))
        assert response.is_success, response.text
        return response.json()["data"]

    def wait_until_healthy(self) -> None:
        def list_problems() -> list[object]:
            stacks, alerts = self.get("/stacks")["stacks"], self.get("/alerts")["alerts"]
            return [stack for stack in stacks if stack["status"] != "running"] + [
                alert for alert in alerts if alert["severity"] == "critical"
            ]

        wait_until(lambda: not list_problems(), WAIT_S, lambda: f"the end of {list_problems()}", poll_s=3)

    def _deploy(self, kind: type[Application]) -> dict[str, str]:
        if template := self.find_template(kind.name):
            output = self.run("catalog", "install", str(template), "--domain", f"{kind.name}.example.com")
        else:
            output = self.run("stack", "deploy", kind.name, "--file", str(self.folder / kind.name / "compose.yaml"))
        return dict(re.findall(r"(ADMIN_\w+): (\S+)", output))

    def reboot(self) -> None:
        super().reboot()
        # Applications may serve before the API does.
        self.cluster.wait_ready([host.number for host in self.lab.hosts])

    def _shut_down(self, host: Host) -> None:
        assert self.cluster.node(host.number).sigterm() == 0
        host.stop_engine()

    def _boot(self, host: Host) -> None:
        host.start_engine()
        self.cluster.node(host.number).start()


class Compose(Platform):
    def start(self) -> None:
        write_certificate(self._ca, self.folder / "key.pem", ["*.example.com"])
        certificate = {"certFile": str(self._ca), "keyFile": str(self.folder / "key.pem")}
        (self.folder / "tls.yaml").write_text(json.dumps({"tls": {"certificates": [certificate]}}))
        with self.trust_registry():
            self._boot(self.lab.host(1))

    def update(self, application: Application) -> None:
        self._up(application.name)

    def wait_until_healthy(self) -> None:
        problems = ("ps", "--quiet", "--filter=health=starting", "--filter=health=unhealthy")
        wait_until(lambda: not self.lab.host(1).docker(*problems), WAIT_S, "healthy containers", poll_s=1)

    def _deploy(self, kind: type[Application]) -> dict[str, str]:
        domain = f"{kind.name}.example.com"
        if template := self.find_template(kind.name):
            convert_template(template, domain)
        labels = [
            "traefik.enable=true",
            f"traefik.http.routers.{kind.name}.rule=Host(`{domain}`)",
            f"traefik.http.routers.{kind.name}.tls=true",
            f"traefik.http.services.{kind.name}.loadbalancer.server.port={kind.port}",
        ]
        override = {"services": {"web": {"labels": labels}}}
        (self.folder / kind.name / "compose.override.yaml").write_text(json.dumps(override))
        self._up(kind.name)
        return dict(json.loads(self._run(kind.name, "config", "--format=json"))["services"]["web"]["environment"])

    def _up(self, name: str) -> None:
        self._run(name, "up", "-d", "--quiet-pull", "--pull=always" if self.find_template(name) else "--build")

    def _run(self, name: str, *arguments: str) -> str:
        program = ("env", "DOCKER_HOST=unix:///run/docker.sock", os.environ["HIVEMIND_TEST_COMPOSE"])
        with self.trust_registry():
            return self.lab.host(1).exec(*program, "--project-directory", str(self.folder / name), *arguments)

    def _shut_down(self, host: Host) -> None:
        host.stop_engine()

    def _boot(self, host: Host) -> None:
        host.start_engine()
        host.popen(
            [
                os.environ[traefik.VARIABLE],
                "--global.checkNewVersion=false",
                "--entryPoints.https.address=:443",
                "--providers.docker.exposedByDefault=false",
                f"--providers.file.filename={self.folder / 'tls.yaml'}",
            ]
        )


def convert_template(template: Path, domain: str) -> None:
    """Write the project that Coolify would run. Hivemind's importer is under test, so it is not used here."""
    text = template.read_text()
    project = yaml.safe_load(text)
    services = project["services"].values()
    project["volumes"] = {mount.split(":")[0]: {} for service in services for mount in service.get("volumes", [])}
    for service in services:
        service.setdefault("restart", "unless-stopped")
    template.with_name("compose.yaml").write_text(json.dumps(project))
    names = set(re.findall(r"SERVICE_\w+", text))
    values = {name: f"https://{domain}" if "_URL_" in name else secrets.token_hex(8) for name in names}
    template.with_name(".env").write_text("".join(f"{name}={value}\n" for name, value in values.items()))
