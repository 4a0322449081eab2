"""Wait until volumes have moved to the storage pool and been replicated, as a command requested."""

from collections.abc import Collection, Iterable, Mapping
from typing import Any

import trio

from hivemind.client import ApiError, Client
from hivemind.client.address import path_part
from hivemind.progress.connection import OutputConnection
from hivemind.progress.polling import poll_until
from hivemind.terminal.notes_and_exit_codes import exit_with_note_on_ctrl_c, print_note, warn

STEP_TIMEOUT_S = 120.0
"""The timeout for steps whose duration is independent of data size.

The cluster itself reports stuck transfers.
"""


def list_volumes_to_await_replication(
    changes: Iterable[Mapping[str, Any]], *, adds_database: bool = False
) -> list[str]:
    """Return the volumes for which a deploy may have enabled replication or the storage pool.

    With `adds_database`, unchanged volumes count too, because a managed database enables these implicitly.
    """
    kinds = ("create", "update", "none") if adds_database else ("create", "update")
    return [each["name"] for each in changes if each["kind"] == "volume" and each["change"] in kinds]


def wait_for_replication(connection: OutputConnection, volumes: Collection[str]) -> None:
    """Wait for the volumes, printing their progress, and warn about any that end up unprotected.

    Raises ClientError.
    """
    with exit_with_note_on_ctrl_c("Stopped watching. Replication continues, and `hivemind volume ls` shows it."):
        if volumes:
            connection.run(lambda client: _wait_for_volumes(client, volumes))


async def _wait_for_volumes(client: Client, volumes: Collection[str]) -> None:
    for name in volumes:
        try:
            await poll_until(_VolumeProgressPoller(client, name).check_once)
        except ApiError as error:
            # Only warn: the change itself succeeded, and the user may lack permission to read volumes.
            warn(f"the replication of volume {name} could not be checked: {error}")


class _VolumeProgressPoller:
    def __init__(self, client: Client, name: str) -> None:
        self._client = client
        self._name = name
        self._message = ""
        self._deadline_s = trio.current_time() + STEP_TIMEOUT_S

    async def check_once(self) -> bool:
        volume = await self._client.get(f"/volumes/{path_part(self._name)}")
        if (progress := volume.get("progress")) is None:
            if self._message:
                print_note(f"volume {self._name}: {'replicated' if volume['copies'] > 1 else 'ready'}")
            return True
        stage, message = progress["stage"], progress["message"]
        if stage in ("moving", "syncing"):
            self._deadline_s = trio.current_time() + STEP_TIMEOUT_S
        if stage == "blocked":
            warn(f"volume {self._name} is not fully protected: {message}")
            return True
        if trio.current_time() >= self._deadline_s:
            warn(f"stopped waiting for volume {self._name} after {STEP_TIMEOUT_S:g} s: it is still {message}")
            return True
        if message != self._message:
            self._message = message
            print_note(f"volume {self._name}: {message}")
        return False
