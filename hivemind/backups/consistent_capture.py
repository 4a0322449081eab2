"""Captures a stack's volumes for a backup, using the most consistent method that works.

Ideally, all volumes are captured at one instant, which gives a crash-consistent snapshot. Otherwise, databases are
captured first and files afterwards, so that no database row refers to a file that is missing from the backup.
"""

from collections.abc import Callable, Collection, Mapping
from functools import partial

import trio
from msgspec.structs import replace

from consensus.model.backup import Dump
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.recovery_point import VolumeEntry
from runtime.backups.capture import rpcs
from runtime.backups.capture.rpcs import Dumping, Finishing, Freezing, Opening, Step, VolumeFacts
from runtime.peers.rpc import NodeRpc, Service
from runtime.volumes.results import DumpFailed, VolumeError

_ATTEMPTS = 3


class StackCapture:
    """Coordinates the capture of a stack's volumes across their nodes.

    Call `open`, `capture` and `finish_and_list_entries`, in this order. They raise VolumeError.

    Args:
        homes: the node of each volume and host path.
        dumps: the dump commands for the volumes that have a known database server.

    Attributes:
        warning: why the volumes were not captured at one instant, or "".
        flaws: the reasons why the result is not a reliable backup.
    """

    def __init__(
        self,
        nodes: NodeRpc,
        stack: str,
        point: str,
        homes: Mapping[str, str],
        dumps: Mapping[str, Dump],
        limit_s: float,
    ) -> None:
        self.warning = ""
        self.flaws: list[str] = []
        self._nodes = nodes
        self._stack = stack
        self._point = point
        self._homes = homes
        self._dumps = dumps
        self._limit_s = limit_s
        self._facts: dict[str, VolumeFacts] = {}
        self._too_busy: Collection[str] = ()

    async def open(
        self,
        too_busy: Collection[str] = (),
        excludes: Mapping[str, tuple[str, ...]] = frozendict(),
        *,
        is_full: bool = False,
    ) -> None:
        """Start the capture on the nodes.

        `too_busy` lists the database volumes to back up as dumps, without first trying to freeze their containers.
        `excludes` has the exclude patterns of each volume.
        """
        self._too_busy = too_busy
        opening = partial(Opening, dumped=tuple(too_busy), is_full=is_full, excludes=dict(excludes))
        for facts in await self._call(rpcs.OPEN, self._homes, opening):
            self._facts |= facts

    async def capture(self) -> None:
        if self._too_busy:
            problem = "a database was too busy for the freeze limit in an earlier backup"
        elif not (problem := await self._try_consistent_capture(self._homes)):
            return
        self.warning = f"not captured as one consistent snapshot: {problem}"
        databases = [name for name in self._homes if name in self._dumps or self._facts[name].database]
        for name in databases:
            await self._capture_database(name, problem)
        for name in self._homes:
            if name not in databases and (
                not self._facts[name].is_pooled or await self._try_consistent_capture([name])
            ):
                await self._call(rpcs.READ_LIVE, [name], Step)

    async def finish_and_list_entries(self) -> list[VolumeEntry]:
        by_node = await self._call(rpcs.FINISH, self._homes, Finishing, is_incomplete=bool(self.flaws))
        entries = sorted((entry for own in by_node for entry in own), key=lambda entry: entry.name)
        result = []
        for entry in entries:
            # The warnings of all entries are shown together, so only one has the warning about the whole capture.
            shared = self.warning if entry is entries[-1] else ""
            warnings = (entry.warning, self._warn_of_partial_mysql_dump(entry), shared)
            result.append(replace(entry, warning="; ".join(filter(None, warnings))))
        return result

    def _warn_of_partial_mysql_dump(self, entry: VolumeEntry) -> str:
        """Return a warning about what a MySQL dump lacks, or "" for other entries.

        A restore loads the dump into an empty volume, which then has only the accounts that the image creates.
        """
        if entry.dump != "mysql":
            return ""
        return (
            f"the dump of volume {entry.name} lacks manually created accounts and grants, and databases that its user"
            " cannot read. To back up all of it, run"
            f" `hivemind volume update {format_for_command(entry.name, self._stack)}"
            " --pooled`"
        )

    async def _capture_database(self, name: str, problem: str) -> None:
        facts = self._facts[name]
        if name in self._dumps and not facts.is_pooled:
            # A client that runs a server's image has an idle volume without database files, and nothing to dump.
            # A Redis server needs no such files.
            may_be_client = not facts.database and self._dumps[name].preset != "redis"
            if may_be_client and len(self._homes) > 1 and not await self._try_consistent_capture([name]):
                return
            try:
                await self._call(rpcs.DUMP, [name], Dumping, dump=self._dumps[name])
            except DumpFailed as error:
                problem = f"its dump failed: {error}"
            else:
                return
        elif len(self._homes) > 1 and not (problem := await self._try_consistent_capture([name])):
            return
        await self._call(rpcs.READ_LIVE, [name], Step)
        if name.startswith("/"):
            place, advice = f"host path {name}", "Move it to a pooled volume"
        else:
            command = f"hivemind volume update {format_for_command(name, self._stack)} --pooled"
            place, advice = f"volume {strip_namespace(name)}", f"Move the volume to the storage pool with `{command}`"
        self.flaws.append(
            f"the database in {place} ({facts.database or self._dumps[name].preset}) was copied while in use, and the"
            f" copy may be corrupt: {problem}. {advice}, or allow a longer freeze with `hivemind backup set"
            f" {self._stack} --max-freeze DURATION`"
        )

    async def _try_consistent_capture(self, volumes: Collection[str]) -> str:
        """Try to capture the volumes at one instant. Return why that failed, or "" on success.

        No node captures until all nodes have frozen their containers, and each checks that its freeze lasted until the
        capture. This guarantees a common instant. Snapshots on a single node also work without a freeze, but may then
        contain a database row without the unsynced file that it refers to. So for several volumes, a snapshot without a
        freeze is the last resort.
        """
        may_run = len({self._homes[name] for name in volumes}) == 1 and all(self._facts[n].is_pooled for n in volumes)
        problem = ""
        for attempt in range(0 if may_run and len(volumes) == 1 else _ATTEMPTS):
            if attempt:
                # Let the application catch up with its requests.
                await trio.sleep(self._limit_s / 2)
            if not (problem := await self._try_frozen_capture(volumes, self._limit_s)):
                return ""
            if problem == rpcs.NO_FREEZER:
                break
        return await self._try_frozen_capture(volumes, 0.0) if may_run else problem

    async def _try_frozen_capture(self, volumes: Collection[str], limit_s: float) -> str:
        await self._call(rpcs.PREPARE, volumes, Step)
        await self._call(rpcs.FREEZE, volumes, Freezing, limit_s=limit_s)
        return max(await self._call(rpcs.CAPTURE, volumes, Step), default="")

    async def _call[S: Step, R](
        self, service: Service[S, R], volumes: Collection[str], make: Callable[..., S], **fields: object
    ) -> list[R]:
        """Run a step concurrently on the nodes of `volumes`. The first error cancels the wait for the other nodes."""
        results, errors = list[R](), list[VolumeError]()

        async def call(node_id: str) -> None:
            own = tuple(name for name in volumes if self._homes[name] == node_id)
            step = make(stack=self._stack, point=self._point, volumes=own, **fields)
            try:
                results.append(await self._nodes.call(node_id, service, step))
            except VolumeError as error:
                errors.append(type(error)(str(error) if node_id in str(error) else f"on node {node_id}, {error}"))
                nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            for node_id in sorted({self._homes[name] for name in volumes}):
                nursery.start_soon(call, node_id)
        if errors:
            raise errors.pop(0)
        return results
