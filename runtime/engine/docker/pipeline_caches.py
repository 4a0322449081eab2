"""Docker volumes that persist as caches between runs of CI pipelines."""

from collections.abc import Collection, Mapping
from typing import Any

from runtime.engine.docker.errors import translate_docker_errors
from runtime.engine.docker_api import Docker

CACHE_LABEL = "hivemind.pipeline-cache"
"""The label on cache volumes. Its value is the node id."""


class PipelineCacheVolumes:
    """Manages one node's pipeline cache volumes. The engine creates a volume when a container first mounts it."""

    def __init__(self, docker: Docker) -> None:
        self._docker = docker

    @staticmethod
    def mounts(node_id: str, volumes: Mapping[str, str]) -> list[dict[str, Any]]:
        """Return Docker mount specs for `volumes`, which maps container paths to volume names."""
        options = {"Labels": {CACHE_LABEL: node_id}}
        return [
            {"Type": "volume", "Source": name, "Target": path, "VolumeOptions": options}
            for path, name in volumes.items()
        ]

    async def delete(self, node_id: str, *, only: Collection[str] | None = None, but: Collection[str] = ()) -> None:
        """Delete the node's cache volumes and their data.

        Deletes the volumes named in `only` (default: all), except the volumes named in `but`. Raises EngineError, also
        if a container still uses a volume.
        """
        with translate_docker_errors({}):
            found = await self._docker.volumes.list(filters={"label": [f"{CACHE_LABEL}={node_id}"]})
            for name in [volume["Name"] for volume in found.get("Volumes") or ()]:
                if (only is None or name in only) and name not in but:
                    await (await self._docker.volumes.get(name)).delete(force=True)
