"""Maps the cluster's volumes to the container engine's volumes on this node.

An engine volume is created only if the volume has never had data on this node, so missing data is never silently
replaced by an empty volume. A copy is a volume's data on one node; the live copy is the copy that containers mount.
"""

import os
import secrets
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path

import httpx2
import structlog
import trio
from msgspec.structs import replace
from nacl.exceptions import CryptoError

from consensus.commands import AnyCommand, ClaimCopy, RenewCopy, ReportCopies
from consensus.model.mounts import VolumeMount
from consensus.model.namespace import DEFAULT, split
from consensus.model.volume import Volume
from consensus.model.volume_copies import (
    CopyName,
    DumpLoad,
    LiveCopy,
    is_pooled,
    make_legacy_engine_name,
    make_unique_engine_name,
)
from consensus.queries.backups.lost_data import describe_missing_data
from consensus.queries.namespace_ownership import get_ownership_id
from consensus.queries.volumes.copy_records import find_live_copy, tracks_volume_copies
from consensus.replica.background_proposals import try_propose
from consensus.replica.proposer import Proposer
from consensus.store import secondary_indexes
from consensus.store.state import State
from runtime import labels
from runtime.engine.base import Engine, VolumeState
from runtime.engine.errors import EngineError, InvalidSpec
from runtime.ssrf_protection import UserUrlGuard
from runtime.supervision.problems import end_problem, record_problem
from runtime.volumes.copying.directory_replacement import is_interrupted, undo_interrupted_overwrite
from runtime.volumes.inventory import (
    CREATED_LABEL,
    IDENTIFIED_LABEL,
    NAMESPACE_LABEL,
    OWNERSHIP_LABEL,
    is_legacy_volume_data,
)
from runtime.volumes.mounting.engine_mounts import build_local_driver_options, needs_engine_volume
from runtime.volumes.mounting.usage_tracker import ALIVE, VolumeUsageTracker
from runtime.volumes.pool.pool import StoragePool
from runtime.volumes.pool.volumes import PooledVolumes, PoolFailed
from runtime.volumes.results import VolumeBusy, VolumeError, VolumeNotHere, VolumeNotRecorded
from runtime.volumes.sync.folder_undo import has_unfinished_sync, roll_back_unfinished

log = structlog.get_logger()

_NO_QUOTA = "quota"
"""Identifies the engine's error on file systems without quotas ("quota size requested but no quota support")."""


ProvideFolder = Callable[[Volume], Awaitable[VolumeState]]


class VolumeProvider:
    """Provides engine volumes as the cluster state describes them. Methods that use the engine raise EngineError.

    Args:
        state: returns this node's current copy of the cluster state.
        mounts: returns the names of the volumes that a task mounts.
        unseal: decrypts data that was encrypted for the cluster's members, and raises CryptoError if it cannot.
        urls: validates the server addresses of network volumes that are subject to address checks.
        pool: the storage pool that holds pooled copies; None if this node has no pool.
        provide_folder: returns the engine volume for a volume of type `folder`, and raises the same errors as
            `ensure_engine_volume`.

    Attributes:
        uses: tracks how volumes are being used on this node.
    """

    def __init__(
        self,
        engine: Engine,
        *,
        cluster_id: str,
        node_id: str,
        state: Callable[[], State],
        proposer: Proposer,
        mounts: Callable[[str], Collection[str]],
        unseal: Callable[[bytes], bytes],
        urls: UserUrlGuard,
        pool: StoragePool | None,
        provide_folder: ProvideFolder,
    ) -> None:
        self._provide_folder = provide_folder
        self._pooled = None if pool is None else PooledVolumes(pool, engine)
        self._urls = urls
        self._unseal = unseal
        self._engine = engine
        self._proposer = proposer
        self._own = labels.make_node_ownership_labels(cluster_id, node_id)
        self._without_quota: set[str] = set()
        self.cluster_id = cluster_id
        self.node_id = node_id
        self.pool = pool
        self.state = state
        self.uses = VolumeUsageTracker(engine, self._own, mounts, partial(_get_live_engine_name, state, node_id))

    def find(self, name: str) -> Volume | None:
        """Return the cluster's volume with this name, or None."""
        return self.state().volumes.get(name)

    async def provide_for_container(self, mounts: Iterable[VolumeMount]) -> dict[str, str]:
        """Make volumes available for a new container, and return their engine names by volume name.

        Volumes that need no engine volume are omitted. Raises the same errors as `ensure_engine_volume`.
        """
        names = dict.fromkeys(mount.name for mount in mounts if needs_engine_volume(self.find(mount.name)))
        return {name: (await self.ensure_engine_volume(name)).name for name in names}

    async def ensure_engine_volume(self, name: str) -> VolumeState:
        """Return the engine volume that containers mount as `name`, creating it if the volume is new.

        Raises:
            VolumeNotHere: the volume had data on this node, but it is missing. The message explains how to proceed.
            VolumeBusy: the cluster cannot record a new copy now, a container of another node writes to the data, or the
                storage pool is unavailable.
            InvalidSpec: the volume's size limit must be enforced but cannot be, or its server is not allowed.
        """
        volume = self.find(name)
        if volume is not None and volume.type == "folder":
            return await self._provide_folder(volume)
        if not tracks_volume_copies(self.state()):
            return await undo_interrupted_restore_or_sync(name, await self._provide_under_legacy_name(name))
        if volume is not None and volume.is_remote:
            # An engine volume's options cannot change, so a new server address needs a new engine volume.
            address = await self._resolve_allowed_server_ip(volume) if volume.is_guarded else ""
            if self.find(name) != volume:
                raise _data_replaced_error(name)
            seed = f"{volume.created_at_s!r}@{address}" if address else repr(volume.created_at_s)
            return await self._create_engine_volume(name, self._make_unique_engine_name(name, seed), address=address)
        try:
            return await undo_interrupted_restore_or_sync(name, await self._ensure_live_copy(name))
        except PoolFailed as error:
            raise VolumeBusy(f"waits for volume {name!r}: {error}") from error

    async def mounts_current_data(self, engine_id: str, mounts: Iterable[VolumeMount]) -> bool:
        """Return whether the container was created for the current data of its local volumes.

        Call this before a start, or the engine would create any missing volume as an empty one. Raises the same errors
        as `ensure_engine_volume`.
        """
        written = set()
        for mount in mounts:
            volume = self.find(mount.name)
            if volume is None or volume.type == "local":
                found = await self.ensure_engine_volume(mount.name)
                if not mount.read_only and not (volume is not None and volume.snapshot):
                    written.add(found.name)
        return not written or written <= (await self._engine.inspect(engine_id)).writes

    async def existing(self, name: str) -> VolumeState | None:
        """Return the engine volume that holds the volume's data on this node, or None. Never creates one."""
        copy = find_live_copy(self.state(), name, self.node_id)
        if copy is not None:
            return await self.find_copy(copy.engine_name)
        found = await self._find_legacy_engine_volume(name)
        if (
            found is None
            or not tracks_volume_copies(self.state())
            or is_legacy_volume_data(self.state(), found, self.node_id)
        ):
            return found
        return None

    async def list_local_volumes(self) -> Mapping[str, VolumeState]:
        """Return all engine volumes that hold local volume data, of any node or cluster, by engine name.

        Volumes created by the engine itself or with `docker volume create` lack Hivemind's labels, and are omitted. So
        are pooled volumes while the pool is unavailable.
        """
        return {**await self.list_unpooled(), **(await self.list_pooled() or {})}

    async def list_unpooled(self) -> Mapping[str, VolumeState]:
        """Return the subset of `list_local_volumes` that is outside the storage pool."""
        listed = await self._engine.list_volumes({})
        volumes = [each for each in listed if labels.VOLUME in each.labels and not is_pooled(each.name)]
        return await trio.to_thread.run_sync(_select_volumes_with_data, volumes) if volumes else {}

    async def list_pooled(self) -> Mapping[str, VolumeState] | None:
        """Return the subset of `list_local_volumes` that is in the storage pool, or None if the pool is unavailable."""
        try:
            return {} if self._pooled is None else await self._pooled.list()
        except PoolFailed:
            return None

    async def find_copy(self, engine_name: str) -> VolumeState | None:
        """Return the copy `engine_name`, or None if this node lacks it. Raises PoolFailed if that is unknown."""
        if is_pooled(engine_name) and self._pooled is not None:
            return (await self._pooled.list()).get(engine_name)
        return (await self.list_unpooled()).get(engine_name)

    def new_name(self, name: str, *, pooled: bool = False) -> str:
        """Generate an engine name for a new copy that is filled before the cluster records it."""
        return make_unique_engine_name(self.cluster_id, self.node_id, name, secrets.token_hex(16), pooled=pooled)

    async def create_empty_copy(self, name: str, engine_name: str, *, like: str) -> VolumeState:
        """Create an empty copy under a name from `new_name`, with the settings of the volume `like`."""
        return await self._create_engine_volume(name, engine_name, like=like)

    async def create_from(self, name: str, engine_name: str, source: Path, *, like: str) -> VolumeState:
        """Create the pooled copy `engine_name` as a writable snapshot of the subvolume `source`.

        It has the settings of the volume `like`, and is durable on return. An existing copy is returned as it is.
        """
        return await self._create_pooled_volume(name, engine_name, like, source)

    async def apply_size_limits(self, pooled: Mapping[str, VolumeState]) -> None:
        """Apply each volume's current size limit to its live copy among `pooled`."""
        state = self.state()
        for found in pooled.values():
            # Do not use the label: a retained copy may have become the data of another volume.
            copies = (
                state.live_copies[key] for key in state.find(secondary_indexes.LIVE_COPIES_BY_ENGINE_NAME, found.name)
            )
            name = next((copy.volume for copy in copies if copy.node_id == self.node_id), "")
            if (volume := state.volumes.get(name)) is not None:
                try:
                    await self._require_pool().set_size_limit(found, volume.size_bytes)
                except PoolFailed as error:
                    log.warning("volume_not_limited", volume=name, reason=str(error))
                    record_problem("volume_not_limited", str(error), subject=name)
                else:
                    end_problem("volume_not_limited", subject=name)

    async def remove(self, engine_name: str) -> None:
        """Remove an engine volume and its data. Raises VolumeInUse, and may raise VolumeNotFound."""
        if is_pooled(engine_name):
            await self._require_pool().remove(engine_name)
        else:
            await self._engine.remove_volume(engine_name)

    async def confirm_copy_is_live(self, name: str, found: VolumeState, load: DumpLoad | None = None) -> None:
        """Have the cluster confirm that the copy is live, before its contents are replaced. Raises VolumeBusy."""
        await self.commit_volume_command(name, RenewCopy(name, self.node_id, found.name, load))

    async def _ensure_live_copy(self, name: str) -> VolumeState:
        """Return the volume's live copy, first creating it and recording it in the cluster if necessary.

        No container may start before the cluster has recorded the copy. Otherwise the node could be replaced after a
        container has written data, and its successor would create the copy again.
        """
        if find_live_copy(self.state(), name, self.node_id) is None:
            legacy = await self.existing(name)
            await self.commit_volume_command(name, ClaimCopy(name, self.node_id, "" if legacy is None else legacy.name))
        copy = self._require_live_copy(name)
        if copy.status == "new":
            found: VolumeState | None = await self._create_engine_volume(name, copy.engine_name)
        else:
            found = await self.find_copy(copy.engine_name)
            if found is not None and is_pooled(found.name):
                await self._require_pool().expose_to_engine(found, self._require_volume(name).size_bytes)
        names = (CopyName(name, copy.engine_name),)
        if found is None:
            await self._report_missing_copy(copy, names)
            raise VolumeNotHere(describe_missing_data(self.state(), self._require_volume(name), self.node_id))
        if copy.status != "present":
            await self.commit_volume_command(name, ReportCopies(self.node_id, present=names))
        if not labels.belongs_to_this_node(found.labels, self.cluster_id, self.node_id):
            await self._reject_unmanaged_writers(name, found)
        if self._require_live_copy(name).engine_name != found.name:
            raise _data_replaced_error(name)
        return found

    def _require_live_copy(self, name: str) -> LiveCopy:
        copy = find_live_copy(self.state(), name, self.node_id)
        if copy is None:
            raise _data_replaced_error(name)
        return copy

    def _require_volume(self, name: str) -> Volume:
        volume = self.find(name)
        if volume is None:
            raise _data_replaced_error(name)
        return volume

    async def _report_missing_copy(self, copy: LiveCopy, names: tuple[CopyName, ...]) -> None:
        if copy.status != "missing":
            try:
                await self.commit_volume_command(copy.volume, ReportCopies(self.node_id, absent=names))
            except VolumeBusy as error:
                # The cleaner reports it later. The task's message must name the missing data, not the missing leader.
                log.warning("missing_volume_not_reported", volume=copy.volume, reason=str(error))

    async def _reject_unmanaged_writers(self, name: str, found: VolumeState) -> None:
        """Raise VolumeBusy if a container that this node does not manage still writes to the copy.

        Containers from this machine's previous node identity or cluster may still be running, and using the copy.
        """
        for container in await self._engine.list({}):
            is_own = labels.belongs_to_this_node(container.labels, self.cluster_id, self.node_id)
            if not is_own and container.status in ALIVE and found.name in container.writes:
                raise VolumeBusy(
                    f"waits for volume {name!r}: container {container.name}, which this node does not manage, still"
                    f" writes to it; remove that container on node {self.node_id}"
                )

    async def commit_volume_command(self, name: str, command: AnyCommand) -> None:
        """Commit a command about a volume's data to the cluster. Raises VolumeBusy unless it is accepted."""
        attempt = await try_propose(self._proposer, command)
        if not attempt.is_answered:
            raise VolumeNotRecorded(f"the data of volume {name!r} cannot be recorded now: {attempt.problem}")
        if not attempt.is_accepted:
            raise VolumeBusy(f"the data of volume {name!r} cannot be recorded: {attempt.problem}")

    async def _find_legacy_engine_volume(self, name: str) -> VolumeState | None:
        volumes = await self._engine.list_volumes({**self._own, labels.VOLUME: name})
        return next((each for each in volumes if IDENTIFIED_LABEL not in each.labels and not each.on_demand), None)

    async def _provide_under_legacy_name(self, name: str) -> VolumeState:
        """Provide the volume under its legacy engine name.

        Below feature level 4, the node may be downgraded to an older version, which must find the volume by that name.
        """
        found = await self._create_engine_volume(
            name, make_legacy_engine_name(self.cluster_id, self.node_id, name), legacy=True
        )
        if (
            labels.belongs_to_this_node(found.labels, self.cluster_id, self.node_id)
            and found.labels.get(labels.VOLUME) == name
        ):
            return found
        # The name collides with that of another node's volume on this engine.
        return await self._create_engine_volume(name, self._make_unique_engine_name(name, ""), legacy=True)

    def _make_unique_engine_name(self, name: str, seed: str) -> str:
        return make_unique_engine_name(self.cluster_id, self.node_id, name, seed)

    async def _resolve_allowed_server_ip(self, volume: Volume) -> str:
        """Resolve the volume's server to an allowed IP address. Raises InvalidSpec if there is none."""
        host = (volume.server or "").strip("[]")
        try:
            addresses = await self._urls.addresses(host, None, cluster=self.state())
        except httpx2.ConnectError as error:
            raise InvalidSpec(f"volume {volume.name}: {error}") from None
        except OSError as error:
            raise EngineError(f"volume {volume.name}: server {host}: {error.strerror or error}") from None
        # Prefer IPv4, as Docker does. Pick the lowest address, so that reordered DNS records create no extra engine
        # volumes.
        return str(min(addresses, key=lambda address: (address.version, int(address))))

    def _decrypt_passwords(self, volume: Volume | None) -> Volume | None:
        """Return `volume` with the passwords in its mount options decrypted. Raises InvalidSpec on failure."""
        if volume is None or volume.mount_options_sealed is None:
            return volume
        with suppress(CryptoError):
            return replace(volume, mount_options=self._unseal(volume.mount_options_sealed).decode())
        raise InvalidSpec(
            f"volume {volume.name}: its password was encrypted with a key that this node does not have: create the"
            " volume again"
        )

    async def _create_engine_volume(
        self, name: str, engine_name: str, *, like: str = "", legacy: bool = False, address: str = ""
    ) -> VolumeState:
        """Create an engine volume, or return the existing one with that name.

        `address` is the validated IP address of a network volume's server.
        """
        if is_pooled(engine_name):
            return await self._create_pooled_volume(name, engine_name, like)
        volume, own = self.find(like or name), self._make_labels(name, like, legacy=legacy)
        if volume is not None and volume.is_guarded and not address:
            raise _data_replaced_error(name)
        options = dict(build_local_driver_options(self._decrypt_passwords(volume), address))
        try:
            return await self._engine.create_volume(engine_name, labels=own, options=options)
        except InvalidSpec as error:
            if volume is None or "size" not in options or _NO_QUOTA not in str(error).lower():
                raise
            if volume.without_quota == "refuse":
                raise InvalidSpec(f"volume {name}: its size cannot be enforced on this node ({error})") from error
            if name not in self._without_quota:
                self._without_quota.add(name)
                log.warning("volume_without_quota", volume=name, size_bytes=volume.size_bytes, reason=str(error))
        del options["size"]
        return await self._engine.create_volume(engine_name, labels=own, options=options)

    async def _create_pooled_volume(
        self, name: str, engine_name: str, like: str, source: Path | None = None
    ) -> VolumeState:
        pooled, volume = self._require_pool(), self.find(like or name)
        found = await pooled.create(engine_name, self._make_labels(name, like), source)
        await pooled.expose_to_engine(found, None if volume is None else volume.size_bytes)
        return found

    def _require_pool(self) -> PooledVolumes:
        if self._pooled is None:
            raise PoolFailed("this node has no storage pool")
        return self._pooled

    def _make_labels(self, name: str, like: str, *, legacy: bool = False) -> dict[str, str]:
        volume, own = self.find(like or name), {**self._own, labels.VOLUME: name}
        if (itself := self.find(name)) is not None:
            own[CREATED_LABEL] = repr(itself.created_at_s)
        if not legacy:
            namespace = split(name)[0] or (DEFAULT if volume is None else volume.namespace)
            own |= {IDENTIFIED_LABEL: "yes", NAMESPACE_LABEL: namespace}
            # A copy without a volume, such as a forgotten replica, may be an earlier owner's.
            if volume is not None and (ownership := get_ownership_id(self.state(), namespace)):
                own[OWNERSHIP_LABEL] = ownership
        return own


async def undo_interrupted_restore_or_sync(name: str, found: VolumeState) -> VolumeState:
    """Roll back any restore or sync that a crash interrupted, and return `found`. Raises VolumeBusy."""
    directory = Path(found.path)
    if has_unfinished_sync(directory):
        try:
            await trio.to_thread.run_sync(roll_back_unfinished, directory)
        except (OSError, VolumeError) as error:
            raise VolumeBusy(f"volume {name!r}: an interrupted deploy cannot be rolled back: {error}") from error
    if is_interrupted(directory):
        try:
            await trio.to_thread.run_sync(undo_interrupted_overwrite, directory)
        except OSError as error:
            raise VolumeBusy(f"volume {name!r}: an interrupted restore cannot be undone: {error}") from error
    return found


def _get_live_engine_name(state: Callable[[], State], node_id: str, volume: str) -> str:
    copy = find_live_copy(state(), volume, node_id)
    return "" if copy is None else copy.engine_name


def _select_volumes_with_data(volumes: Iterable[VolumeState]) -> dict[str, VolumeState]:
    # The process engine also lists directories that were copied or renamed by hand, but containers never mount those.
    local = (each for each in volumes if not each.on_demand and not _is_hand_copied_directory(each))
    return {each.name: each for each in local if not _is_volume_directory_gone(each.path)}


def _is_hand_copied_directory(volume: VolumeState) -> bool:
    folder = os.path.dirname(volume.path)
    return os.path.basename(folder) != volume.name and os.path.exists(os.path.join(folder, "volume.json"))


def _is_volume_directory_gone(directory: str) -> bool:
    """Return whether an engine volume's directory is gone. False if the daemon cannot see the engine's files."""
    volume_folder = os.path.dirname(directory)
    all_volumes = os.path.dirname(volume_folder)
    # Docker keeps listing a volume with a deleted directory until it restarts. Its metadata.db shows that it is on this
    # machine.
    sees_files = os.access(volume_folder, os.X_OK) or (
        not os.path.lexists(volume_folder) and os.path.exists(os.path.join(all_volumes, "metadata.db"))
    )
    return sees_files and not os.path.lexists(directory)


def _data_replaced_error(name: str) -> VolumeBusy:
    return VolumeBusy(f"the data of volume {name!r} was replaced during the backup")
