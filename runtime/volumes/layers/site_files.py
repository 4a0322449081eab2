"""Saves the files that a generated PHP site has written outside its volumes, before its container is removed.

The files become a kept copy, which only a user deletes. A container is marked with a label when it is created, because
the cluster may have forgotten its task, or even its node, by the time it is removed.
"""

from collections.abc import Mapping, Sequence

import msgspec
import structlog
import trio

from consensus.commands import ReportCopies
from consensus.model.app_spec import AppSpec
from consensus.model.mounts import normalize_path
from consensus.model.namespace import qualify_name, strip_namespace
from consensus.model.stack_settings import SETTINGS_SECRET, decode_settings
from consensus.model.task import Task
from consensus.model.volume_copies import SITE_FILES_SUFFIX, FoundCopy, copy_id
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.queries.namespace_ownership import get_ownership_id
from consensus.queries.volumes.data_transfers import is_site_service, list_file_mount_paths, list_mounted_paths
from consensus.replica.background_proposals import try_propose
from consensus.replica.proposer import Proposer
from consensus.store.state import State
from runtime import labels
from runtime.data_mounts.delivery import SecretAndConfigReader
from runtime.data_mounts.placeholders import map_source_kinds, provide_placeholders
from runtime.engine.base import ContainerState, Engine, Mount
from runtime.engine.errors import ContainerNotFound, EngineError, EngineUnavailable
from runtime.supervision.problems import end_problem, record_problem
from runtime.volumes.copy_reconciler import VolumeCopyReconciler
from runtime.volumes.inventory import IDENTIFIED_LABEL, NAMESPACE_LABEL, OWNERSHIP_LABEL
from runtime.volumes.layers.layer_scans import SCAN_TIMEOUT_S
from runtime.volumes.mounting.provider import VolumeProvider
from runtime.volumes.mounting.usage_tracker import ALIVE
from runtime.volumes.results import VolumeError
lazy from runtime.volumes.layers import site_archive
lazy from runtime.volumes.layers.site_selection import FileSelection, select_site_files

log = structlog.get_logger()

_DIGEST_LABEL = "hivemind.site-files-digest"
"""Engine volume label that holds the digest of the files that the copy was created for."""
_RETRY_S = 60.0
"""The longest delay between two attempts to remove a container."""


class SiteFilesNotSaved(EngineError):
    """A container cannot be removed yet, because it may hold the only copy of a site's files."""


class _Site(msgspec.Struct, frozen=True):
    """The value of `labels.SITE`. A label without the container's `task_id` comes from its image or its spec.

    `mounted` has the paths of its mounts, and `delivered` the sources of its secrets and configs.
    """

    task_id: str
    namespace: str
    ownership: str
    mounted: list[str]
    delivered: dict[str, bool]


def make_site_labels(state: State, task: Task, spec: AppSpec, delivered: Sequence[Mount]) -> dict[str, str]:
    """Return the label for a task's new main container if its files are to be saved, or else no label."""
    app, stack = state.apps.get(task.app), spec.namespace
    if task.run or app is None or not is_site_service(state, app):
        return {}
    site = _Site(task.id, stack, get_ownership_id(state, stack), list_mounted_paths(spec), map_source_kinds(delivered))
    return {labels.SITE: msgspec.json.encode(site).decode()}


def _read_site_label(container: ContainerState) -> _Site | None:
    try:
        site = msgspec.json.decode(container.labels.get(labels.SITE, "null"), type=_Site | None)
    except msgspec.DecodeError:
        return None
    return site if site is not None and site.task_id == container.labels.get(labels.TASK) else None


class SiteFileSaver:
    """Saves the files of this machine's site containers. `values` reads the stacks' settings."""

    def __init__(
        self,
        engine: Engine,
        volumes: VolumeProvider,
        cleaner: VolumeCopyReconciler,
        proposer: Proposer,
        values: SecretAndConfigReader,
    ) -> None:
        self._engine = engine
        self._volumes = volumes
        self._cleaner = cleaner
        self._proposer = proposer
        self._values = values
        self._own = labels.make_node_ownership_labels(volumes.cluster_id, volumes.node_id)
        # Replicas that stop together often have identical files.
        self._copying = trio.Lock()
        self._unsaved: set[str] = set()

    def is_kept(self, container: ContainerState) -> bool:
        """Return whether the container stays because the last attempt to save its files has failed."""
        return container.engine_id in self._unsaved

    async def save_before_removal(self, container: ContainerState, copied: Sequence[str] = ()) -> None:
        """Stop a site's container and save its files, except below the paths that were `copied` into volumes.

        Does nothing for other containers. Raises SiteFilesNotSaved, EngineUnavailable and ContainerNotFound.
        """
        # A dead container is no exception: one that merely cannot start again has all its files.
        if (site := _read_site_label(container)) is None:
            return
        subject = f"container {container.engine_id[:12]} of stack {site.namespace}"
        try:
            if container.status in ALIVE:
                await self._engine.stop(container.engine_id, grace_s=None)
            with provide_placeholders(site.delivered):
                await self._save(container, site, copied)
        except EngineUnavailable, ContainerNotFound:
            raise
        except (EngineError, VolumeError, OSError) as error:
            self._unsaved.add(container.engine_id)
            log.warning("site_files_not_saved", container=container.name, reason=str(error))
            record_problem("site_files_not_saved", str(error), subject=subject, again_s=_RETRY_S)
            raise SiteFilesNotSaved(f"kept, because its files outside volumes cannot be saved: {error}") from error
        self._unsaved.discard(container.engine_id)
        end_problem("site_files_not_saved", subject=subject)

    async def _save(self, container: ContainerState, site: _Site, copied: Sequence[str]) -> None:
        app, engine_id = container.labels[labels.APP], container.engine_id
        skipped = [*site.mounted, *copied, *await self._list_given_up_paths(site, app)]
        if "/" in skipped:
            return
        selection = await trio.to_thread.run_sync(select_site_files, await self._list_changes(engine_id), skipped)
        digest = await site_archive.compute_digest(self._engine, engine_id, selection)
        if not digest:
            return
        name = qualify_name(site.namespace, strip_namespace(app) + SITE_FILES_SUFFIX)
        own = {**self._own, labels.VOLUME: name, IDENTIFIED_LABEL: "yes", NAMESPACE_LABEL: site.namespace}
        own |= {OWNERSHIP_LABEL: site.ownership, _DIGEST_LABEL: digest}
        async with self._copying:
            if await self._has_complete_copy(own):
                return
            engine_name = await self._create_copy(engine_id, selection, own)
            log.info("site_files_saved", container=container.name, copy=copy_id(engine_name))
            found = FoundCopy(
                volume=name,
                namespace=site.namespace,
                engine_name=engine_name,
                reason="site_files",
                ownership=site.ownership,
            )
            # If this fails, the cleaner reports the copy, although without its reason.
            await try_propose(self._proposer, ReportCopies(self._volumes.node_id, found=(found,)))

    async def _list_given_up_paths(self, site: _Site, app_key: str) -> list[str]:
        """Return the stack's `discard_paths`, and the files that the user has replaced with secrets or config files."""
        state = self._volumes.state()
        if get_ownership_id(state, site.namespace) != site.ownership:
            return []
        specs = [state.resolve_task_spec(task) for task in state.list_app_tasks(app_key) if task.wanted]
        specs += [state.apps[app_key].spec] if app_key in state.apps else []
        paths = [path for spec in specs for path in list_file_mount_paths(spec)]
        if (row := find_row_by_name(state, "secrets", site.namespace, SETTINGS_SECRET)) is None:
            return paths
        try:
            settings = decode_settings(
                await trio.to_thread.run_sync(self._values.value, "secret", row.name, row.version)
            )
        except (LookupError, msgspec.DecodeError) as error:
            # Saving too much loses nothing.
            log.warning("discard_paths_not_read", stack=site.namespace, reason=str(error))
            return paths
        return [*paths, *map(normalize_path, settings.build.discard_paths)]

    async def _list_changes(self, engine_id: str) -> Mapping[str, bool]:
        with trio.move_on_after(SCAN_TIMEOUT_S):
            return await self._engine.list_all_changes(engine_id)
        raise EngineError(f"the engine has not listed the container's files within {SCAN_TIMEOUT_S:.0f} s")

    async def _has_complete_copy(self, own: Mapping[str, str]) -> bool:
        """Return whether a kept copy has these labels, and so the same files.

        An interrupted copy, and one that a volume has used in the meantime, are recorded with another reason.
        """
        keys = [copy_id(each.name) for each in await self._engine.list_volumes(own)]
        kept = self._volumes.state().kept_copies
        return any(key in kept and kept[key].reason == "site_files" for key in keys)

    async def _create_copy(self, engine_id: str, selection: FileSelection, own: Mapping[str, str]) -> str:
        """Copy the selected files into a new engine volume with the labels `own`, and return its name."""
        engine_name = self._volumes.new_name(own[labels.VOLUME])
        self._cleaner.mark_copy_filling(engine_name)
        try:
            target = await self._engine.create_volume(engine_name, labels=own)
            try:
                await site_archive.copy_into_volume(self._engine, engine_id, selection, target, self._own)
            except EngineError, VolumeError, OSError:
                await self._volumes.remove(engine_name)
                raise
        finally:
            self._cleaner.filled(engine_name)
        return engine_name
