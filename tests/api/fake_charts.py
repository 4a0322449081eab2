"""Helm charts without a repository or templates."""

import base64
from typing import Any

from api.formats.helm.charts.model import (
    ChartError,
    ChartRenderRequest,
    ChartRepository,
    ChartSearchCriteria,
    ChartVersion,
    RenderedChart,
    RepositoryResolver,
)


class FakeCharts:
    """Renders a Deployment whose image is in the values, and a Secret that keeps its password."""

    def __init__(self) -> None:
        self.asked: list[tuple[ChartRepository, str, str]] = []

    async def fetch(self, repository: ChartRepository, chart: str, version: str = "", *, devel: bool = False) -> bytes:
        self.asked.append((repository, chart, version))
        if chart == "none":
            raise ChartError("repository bitnami has no chart 'none'")
        return version.encode() or b"9.5.0"

    async def complete(self, archive: bytes, repository_at: RepositoryResolver) -> bytes:
        return archive

    async def search(self, repository: ChartRepository, search: ChartSearchCriteria) -> list[ChartVersion]:
        if repository.url.endswith("/down"):
            raise ChartError("status 503")
        return [ChartVersion(name=f"{search.keyword}-chart", version="9.5.0", description="A chart")]

    async def render(self, request: ChartRenderRequest) -> RenderedChart:
        secrets = (each for each in request.known if (each["kind"], each["metadata"]["name"]) == ("Secret", "login"))
        known = [
            each["stringData"]["password"]
            if "stringData" in each
            else base64.b64decode(each["data"]["password"]).decode()
            for each in secrets
        ]
        container = {"name": "web", "image": request.values.get("image", "nginx")}
        web = {"replicas": 1, "template": {"spec": {"containers": [container]}}}
        objects: list[dict[str, Any]] = [
            {"kind": "Deployment", "metadata": {"name": request.name}, "spec": web},
            {
                "kind": "Secret",
                "metadata": {"name": "login", "annotations": request.values.get("annotations", {})},
                "stringData": {"password": known[0] if known else f"random-{request.revision}"},
            },
        ]
        if request.values.get("extra"):
            objects.append({**objects[0], "metadata": {"name": "extra"}})
            objects.append({**objects[0], "kind": "Job", "metadata": {"name": "once"}})
            objects.append({"kind": "ConfigMap", "metadata": {"name": "extra"}, "data": {"a": "1"}})
        for name, fields in request.values.get("hooks", {}).items():
            metadata = {
                "name": name,
                "annotations": {f"helm.sh/hook{field}": value for field, value in fields.items()},
            }
            objects.append({"kind": "Job", "metadata": metadata, "spec": {**web, "backoffLimit": 0}})
        objects += request.values.get("objects", [])
        version = request.archive.decode()
        return RenderedChart(chart="nginx", version=version, objects=objects, notes=f"Visit {request.name}.")
