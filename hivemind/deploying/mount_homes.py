"""Ask the cluster which data a project's bind mounts get."""

from collections.abc import Mapping
from typing import Any

import msgspec
from msgspec.structs import replace

from hivemind.client.address import path_part
from hivemind.client.errors import ApiError
from hivemind.deploying.connection import Connection, fetch_all_rows
lazy from api.formats.compose.loader.loading import Project
lazy from api.formats.compose.mounts.facts import ProjectFacts, ResolvedMounts, SourceHome
lazy from api.formats.compose.mounts.layout import Surroundings, resolve_homes
lazy from consensus.model.volume import Volume


class ClusterResolver:
    """Resolves the mounts of one stack. Without a connection, the result is that of a first deploy."""

    def __init__(self, connection: Connection | None, stack: str) -> None:
        self._connection = connection
        self._stack = stack
        self._is_recorded = True

    def resolve(self, facts: ProjectFacts) -> Mapping[str, SourceHome]:
        """Return the homes of the sources. Raises ClientError, also if a mount needs a decision."""
        if self._connection is None:
            return resolve_homes(facts, {})
        path, body = f"/stacks/{path_part(self._stack)}/mounts", msgspec.to_builtins(facts)
        try:
            answer = msgspec.convert(self._connection.ask(lambda client: client.post(path, body)), ResolvedMounts)
        except ApiError as error:
            if error.status not in (404, 405):
                raise
        else:
            self._is_recorded = answer.is_recorded
            return answer.homes
        # A node before 0.9.0 has no records, so all its volumes are found by their names.
        self._is_recorded = False
        volumes = {
            each["name"]: Volume(name=each["name"], type=each["type"], labels=each["labels"], created_at_s=0.0)
            for each in (fetch_volumes(self._connection, self._stack) if facts.sources else ())
        }
        return resolve_homes(facts, volumes, Surroundings(records_homes=False))

    def omit_unsupported_facts(self, project: Project) -> Project:
        """Return `project` without the facts about its mounts, if the cluster does not record them yet."""
        return project if self._is_recorded else replace(project, mounts=None)


def fetch_volumes(connection: Connection, stack: str) -> list[dict[str, Any]]:
    """Return the volumes of a stack. Raises ClientError."""
    return fetch_all_rows(connection.with_namespace(stack), "/volumes", "volumes")
