"""The simulation's compose project, with real programs in its services."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

from tests.applications import images
from tests.applications.histories.clock import PACE
from tests.applications.platforms import Platform
from tests.lab.host import Host
from tests.sim.cluster.histories.project import PROGRESS_DEADLINE_S, Project
from tests.support.docker_registry import DockerRegistry

DOMAIN = "shop.example.com"
PORTS = {"db": 5432, "web": 8000}
ROLE_LABEL = "testbed.role"
"""Its value is the role, the version, and for `db` the volume."""
_IMAGES = {"shop-db": "postgres:18", "shop-app": "guestbook:latest"}


def distribute_images(platform: Platform) -> None:
    """Each version is still pulled, but the hosts have its layers, whose download would count as an outage."""
    for image in _IMAGES.values():
        images.push(platform.registry, image)

    def pull_all(host: Host) -> None:
        for image in _IMAGES.values():
            host.docker("pull", "--quiet", f"{platform.registry.host}/library/{image}")

    with ThreadPoolExecutor() as pool:
        list(pool.map(pull_all, platform.lab.hosts))


@dataclass(frozen=True, kw_only=True)
class RealProject(Project):
    registry: DockerRegistry

    def _make_compose(self) -> dict[str, Any]:
        compose = super()._make_compose()
        for service in compose["services"].values():
            role, version, *arguments = service["command"]
            service["image"] = self._publish(service["image"])
            service["labels"] = {ROLE_LABEL: " ".join([role, version, *(arguments if role == "db" else ())])}
            service["x-hivemind"]["progress_deadline"] = f"{PROGRESS_DEADLINE_S * PACE:.0f}s"
            if "healthcheck" in service:
                service["healthcheck"]["start_period"] = service["x-hivemind"]["progress_deadline"]
            if role == "db":
                self._add_postgres(service)
            else:
                self._add_django(service, role)
        return compose

    def _publish(self, image: str) -> str:
        name, _, version = image.partition(":")
        source = f"library/{_IMAGES[name]}"
        # A tag that is only a number would be mistaken for PostgreSQL's version.
        self.registry.put_variant(source, f"00{version}", {images.RELEASE_LABEL: version})
        return f"{self.registry.host}/{source.partition(':')[0]}:00{version}"

    def _add_postgres(self, service: dict[str, Any]) -> None:
        service["command"] = ["postgres", "-c", f"cluster_name={self.volume}"]
        # A new secret does not change the password of an existing database.
        service["environment"] = {"POSTGRES_HOST_AUTH_METHOD": "trust"}
        service["volumes"][0] = f"{self.volume}:/var/lib/postgresql"
        service["healthcheck"]["test"] = "pg_isready -h 127.0.0.1 -U postgres"
        service["x-hivemind"]["database"] = "postgres"

    def _add_django(self, service: dict[str, Any], role: str) -> None:
        environment = service.setdefault("environment", {})
        environment |= {"DOMAIN": DOMAIN, "SECRET_KEY": "unused", "DB_PASSWORD": "unused", "DB_HOST": self.db}
        if role == "migrate":
            environment["MIGRATION_SECONDS"] = str(self.migration_s * PACE * (self.version > 1))
            environment["MIGRATION_FAILS"] = str(int(self.migration_fails))
            copy = f"cp history/change.py history/migrations/version_{self.version}.py"
            service["command"] = ["sh", "-c", f"{copy} && exec python3 -m django migrate"]
            return
        module = "missing" if self.is_broken else "django.core.wsgi"
        options = ["--preload", "--threads=4", "--graceful-timeout=3", f"--bind=0.0.0.0:{PORTS['web']}"]
        service["command"] = ["python3", "-m", "gunicorn", *options, f"{module}:get_wsgi_application()"]
        service["healthcheck"]["test"] = f"wget -q -O /dev/null http://localhost:{PORTS['web']}/health"
        service["x-hivemind"]["routes"] = [{"domain": DOMAIN, "port": PORTS["web"], "tls": "off"}]
