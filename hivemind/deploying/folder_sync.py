"""Sync the local folders that a compose project bind-mounts to the cluster volumes that replace them.

The first deploy fills each volume, and later deploys copy the local edits.
"""

import os
import posixpath
import shlex
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import trio
from msgspec import Struct
from msgspec.structs import replace

from api.views.stack import FOLDER_LABEL, LABEL
from hivemind.client.answers import RETRYABLE
from hivemind.client.errors import ApiError
from hivemind.deploying.errors import DeployError, InvalidInput, SyncBlocked
from hivemind.deploying.events import DeployWarning, Notice, Report
from hivemind.deploying.folder_conflict_choices import FolderConflictChoices
from hivemind.deploying.folder_origins import add_origins
from hivemind.deploying.folder_upload import index_folder, sync_files_to_volume
from runtime.portable_files import make_relative
from runtime.volumes.archives.archive import ArchiveError
from runtime.volumes.sync.folder_plan import ROOT, FolderIndex, SyncReport, is_within
lazy from api.formats.compose.loader.loading import FolderBackedVolume, Project
lazy from hivemind.client import Client

ALL_NODES = "*"
"""Used in place of a node ID for a volume of type `folder`, which exists on all nodes."""
_CLEANUP_TIMEOUT_S = 30.0
_MAX_LISTED_FILES = 10
_MAX_SUGGESTED_PATHS = 100

type _Folder = FolderBackedVolume
"""An alias is evaluated on demand. A Struct evaluates its annotations at once, which would import the loader."""


class FolderEdits(Struct, frozen=True):
    """The differences between a local folder and its volume.

    Attributes:
        deleted: the files that the volume still has, and that were deleted from this copy of the project.
    """

    folder: _Folder
    index: FolderIndex
    report: SyncReport
    choices: FolderConflictChoices
    deleted: Sequence[str] = ()

    @property
    def will_change_files(self) -> bool:
        return not self.report.conflicts and bool(self.report.copied or self.report.removed)

    def affects_path(self, part: str) -> bool:
        """Return whether any file at or below the volume path `part` differs."""
        paths = (*self.report.copied, *self.report.removed, *self.report.conflicts)
        return not self.report.complete or any(is_within(path, [part]) for path in paths)


def validate_conflict_choices(project: Project, choices: FolderConflictChoices) -> None:
    """Raise InvalidInput if an --overwrite or --keep path is unrelated to every mounted folder."""
    for option, paths in (("--overwrite", choices.overwrite), ("--keep", choices.keep)):
        for path in paths:
            if not any(_list_overlapping_paths([path], folder) for folder in project.folders.values()):
                raise InvalidInput(f"{option}: expected a path of the project that is in a volume, got {path}")


def _list_overlapping_paths(paths: Sequence[Path], folder: FolderBackedVolume) -> list[str]:
    """Return the local `paths` that overlap with `folder`, made relative to it."""
    top, related = Path(os.path.abspath(folder.path)), []
    moved = {part: Path(os.path.abspath(each)) for part, each in folder.moved.items()}
    for path in (Path(os.path.abspath(each)) for each in paths):
        related += [part for part, each in moved.items() if each.is_relative_to(path)]
        if inner := [Path(part, path.relative_to(each)) for part, each in moved.items() if each in path.parents]:
            related += [each.as_posix() for each in inner]
        elif top.is_relative_to(path):
            related += ["", ROOT] if path == top else [""]
        elif path.is_relative_to(top):
            name = path.relative_to(top).as_posix()
            related += (
                [name] if any(is_within(name, [part]) or is_within(part, [name]) for part in folder.parts) else []
            )
    return related


async def compare_folders_with_volumes(
    client: Client,
    project: Project,
    homes: Mapping[str, str | None],
    choices: FolderConflictChoices,
    report: Report,
    *,
    lost: Collection[str],
    dry_run: bool,
) -> dict[str, FolderEdits]:
    """Compare the mounted folders with their volumes, and warn about differences that do not stop a deploy.

    `homes` maps each of the stack's volumes to its node. `lost` names those whose data is missing or unreachable.

    Raises:
        ClientError: the server does not respond.
        SyncBlocked: a volume cannot take the edits now, unless this is a `dry_run`.
    """
    found = {}
    mounted = {mount["source"] for _, mount in _list_folder_mounts(project)}
    for name, folder in project.folders.items():
        if name not in mounted:
            continue
        path = _format_local_path_for_display(folder.path)
        if folder.read_only and not folder.path.exists():
            text = f"{path} does not exist, so the services that mount it get a directory without its files"
            report(DeployWarning(text))
        elif name not in homes and not folder.read_only and not _should_copy_folder(project, name):
            text = f"{path} has no files, so its volume {name} begins with those that the image has there"
            report(DeployWarning(text))
        if not homes.get(name) or not any(folder.locate(part).exists() for part in folder.parts):
            continue
        skipped: list[str] = []
        try:
            index, origins = await trio.to_thread.run_sync(_index_with_origins, folder, choices.is_commit, skipped)
            index = replace(
                index,
                overwrite=_list_overlapping_paths(choices.overwrite, folder),
                keep=_list_overlapping_paths(choices.keep, folder),
            )
            sync = await sync_files_to_volume(client, name, folder, index, None)
        except (OSError, ApiError) as error:
            problem = f"edits of {path} are not copied: it cannot be compared with volume {name}: {error}"
            is_unavailable = isinstance(error, ApiError) and (name in lost or error.status in {409, *RETRYABLE})
            if is_unavailable and _has_files(folder) and "" not in _list_overlapping_paths(choices.keep, folder):
                # Nothing would copy the edits once the volume is back, so the deploy must not count as done.
                problem = _explain_unavailable_volume(name, folder, choices, error)
                if not dry_run:
                    raise SyncBlocked(f"{problem}. Nothing was changed") from error
                problem = f"a deploy would fail: {problem}"
            report(DeployWarning(problem))
            continue
        if skipped := sorted(each for each in skipped if not is_within(each, index.keep)):
            files = _format_file_list(folder, skipped).encode(errors="backslashreplace").decode()
            text = f"edits of {files} are not copied to volume {name}: unreadable, or not named in UTF-8"
            report(DeployWarning(text))
        deleted = sorted({path for origin in origins for path in sync.left_by_origin.get(origin, ())})
        found[name] = FolderEdits(folder, index, sync, choices, deleted)
        for warning in _describe_skipped_edits(name, found[name]):
            report(DeployWarning(warning))
    for name, mount in _list_folder_mounts(project):
        is_global = (project.document["services"][name].get("deploy") or {}).get("mode") == "global"
        folder = project.folders[mount["source"]]
        if is_global and not folder.on_all_nodes and _has_files(folder):
            report(
                DeployWarning(
                    f"services.{name}: {_format_local_path_for_display(folder.path)} is a volume, whose"
                    " files only one of the nodes gets"
                )
            )
    return found


def _explain_unavailable_volume(
    name: str, folder: FolderBackedVolume, choices: FolderConflictChoices, error: Exception
) -> str:
    skipping = _format_deploy_advice(choices, [("--keep", folder.path)])
    return (
        f"edits of {_format_local_path_for_display(folder.path)} cannot be copied to volume {name} now: {error}. Deploy"
        f" again once the volume is available or recovered; to deploy without them, {skipping}"
    )


def _index_with_origins(
    folder: FolderBackedVolume, is_commit: bool, skipped: list[str] | None = None
) -> tuple[FolderIndex, tuple[str, ...]]:
    index = index_folder(folder, skipped)
    entries, origins = dict(index.entries), dict[str, None]()
    for part in (None, *folder.moved):
        top = folder.path if part is None else folder.moved[part]
        if (top := top.parent if top.is_file() else top).exists():
            own = [name for name in index.entries if folder.find_moved_part(name) == part]
            names = {name if part is None else folder.locate(name).relative_to(top).as_posix(): name for name in own}
            local = replace(index, entries={path: entries[name] for path, name in names.items()})
            local, found = add_origins(local, top, is_commit=is_commit)
            entries |= {names[path]: entry for path, entry in local.entries.items()}
            origins |= dict.fromkeys(found)
    return replace(index, entries=entries), tuple(origins)


def list_unresolved_edits(edits: Mapping[str, FolderEdits]) -> list[str]:
    """Describe the edits that cannot be deployed until the user chooses ``--overwrite`` or ``--keep``."""
    problems = []
    for name, each in edits.items():
        folder, conflicts = each.folder, each.report.conflicts
        if conflicts:
            problems.append(
                f"these files differ in volume {name}, and containers may have changed them:"
                f" {_format_file_list(folder, conflicts)}. To replace them with yours,"
                f" {_suggest_command(each, '--overwrite', conflicts)}; to copy only your other edits,"
                f" {_suggest_command(each, '--keep', conflicts)}"
            )
        if each.deleted:
            problems.append(
                f"volume {name} still has files that you deleted: {_format_file_list(folder, each.deleted)}. To delete"
                f" them there too, {_suggest_command(each, '--overwrite', each.deleted)}; to leave them,"
                f" {_suggest_command(each, '--keep', each.deleted)}"
            )
    return problems


def reject_unresolved_edits(edits: Mapping[str, FolderEdits]) -> None:
    """Raise DeployError if the services would run without some of the user's edits."""
    if problems := list_unresolved_edits(edits):
        raise DeployError(f"{'. Also, '.join(problems)}. Nothing was changed")


def _describe_skipped_edits(name: str, edits: FolderEdits) -> Iterator[str]:
    folder, sync = edits.folder, edits.report
    for database in sync.skipped_databases:
        yield (
            f"skipping {_format_file_list(folder, database.files)}: containers use the database"
            f" {_format_local_path_for_display(folder.locate(database.path))}"
            f" ({database.kind}) in volume {name}. To stop them and replace its data with yours,"
            f" {_suggest_command(edits, '--overwrite', [database.path])}; --keep instead silences this warning"
        )
    if missing := sorted(set(sync.left).difference(edits.deleted)):
        yield (
            f"volume {name} still has files that are gone here: {_format_file_list(folder, missing)}. To delete them,"
            f" {_suggest_command(edits, '--overwrite', missing)}; --keep instead silences this warning"
        )


def _format_file_list(folder: FolderBackedVolume, paths: Sequence[str]) -> str:
    more = f" and {len(paths) - _MAX_LISTED_FILES} more" if len(paths) > _MAX_LISTED_FILES else ""
    return ", ".join(_format_local_path_for_display(folder.locate(path)) for path in paths[:_MAX_LISTED_FILES]) + more


def _suggest_command(edits: FolderEdits, option: str, paths: Sequence[str]) -> str:
    """Advise a deploy that passes `option` for each path, and repeats the choices that were already made.

    Many paths are replaced by their common folder, unless the option would then decide about other files too.
    """
    choices, common = edits.choices, posixpath.commonpath(paths)
    others = {*edits.report.conflicts, *edits.report.left}.difference(paths)
    is_short = len(paths) > _MAX_LISTED_FILES and not any(is_within(path, [common]) for path in others)
    chosen = [common] if is_short else paths[:_MAX_SUGGESTED_PATHS]
    return _format_deploy_advice(choices, [(option, edits.folder.locate(path)) for path in chosen])


def _format_deploy_advice(choices: FolderConflictChoices, added: Sequence[tuple[str, Path]]) -> str:
    flags = [*(("--overwrite", it) for it in choices.overwrite), *(("--keep", it) for it in choices.keep), *added]
    words = (word for flag, path in flags for word in (flag, _format_local_path_for_display(path)))
    place = " in the stack's folder of a current clone" if choices.is_commit else ""
    return f"run `{shlex.join([*choices.command, *words])}`{place}"


def _format_local_path_for_display(path: Path) -> str:
    relative = make_relative(path, Path())
    if relative.startswith("../..") or os.path.isabs(relative):
        return str(path)
    return relative if relative.startswith(".") else f"./{relative}"


def list_services_to_restart(project: Project, edits: Mapping[str, FolderEdits]) -> set[str]:
    """Return the services that mount edited files read-only or as single files.

    Their containers are replaced, as they would be after a config change.
    """
    readers = set()
    for name, mount in _list_folder_mounts(project):
        found, part = edits.get(mount["source"]), mount["volume"].get("subpath", "")
        if found is not None and found.will_change_files and found.affects_path(part):
            readers |= {name.lower()} if mount.get("read_only") or found.folder.locate(part).is_file() else set()
    return readers


def _list_folder_mounts(project: Project) -> Iterator[tuple[str, Mapping[str, Any]]]:
    """Yield (service name, mount) for each mount of one of `project.folders`."""
    for name, service in project.document["services"].items():
        for mount in service.get("volumes", ()):
            if mount["type"] == "volume" and mount.get("source") in project.folders:
                yield name, mount


async def copy_local_edits_to_volumes(client: Client, edits: Mapping[str, FolderEdits], report: Report) -> None:
    """Copy local edits to the volumes. Call `reject_unresolved_edits` first.

    Raises:
        ClientError: a request failed.
        DeployError: a file cannot be read, or a container has changed it since the comparison.
    """
    for name, each in edits.items():
        # Any sync of a `folder` volume stores a new image, which new timestamps or origins do not justify.
        is_needless = each.folder.on_all_nodes and not (each.will_change_files or each.index.keep)
        if each.report.up_to_date or is_needless:
            continue
        if each.will_change_files:
            files = _format_file_list(each.folder, [*each.report.copied, *each.report.removed])
            report(Notice(f"updating volume {name}: {files}"))
        for database in each.report.replaced_databases:
            path = _format_local_path_for_display(each.folder.locate(database.path))
            report(Notice(f"stopping the containers that write to volume {name}, to replace the database {path}"))
        paths = each.report.copied if each.report.complete else each.index.entries
        try:
            sync = await sync_files_to_volume(client, name, each.folder, each.index, paths)
        except (OSError, ArchiveError) as error:
            raise DeployError(f"{each.folder.path}: {error}") from error
        if sync.conflicts:
            raise DeployError(list_unresolved_edits({name: replace(each, report=sync)})[0])
        if sync.kept:
            report(Notice(f"volume {name}: {sync.kept}"))


async def fill_empty_volumes(
    client: Client, project: Project, present: Mapping[str, str | None], report: Report, *, is_commit: bool = False
) -> set[str]:
    """Copy `project.folders` to those of their volumes that have no data yet, and return the volumes' names.

    A new volume whose files did not arrive is deleted, so that the next deploy tries again. `present` maps each of the
    stack's volumes to its node.

    Raises:
        ClientError: a request failed.
        DeployError: a file cannot be read.
    """
    homes, filled = dict(present), set()
    mounted = {mount["source"] for _, mount in _list_folder_mounts(project)}
    for name, folder in project.folders.items():
        if name not in mounted or homes.get(name) or not _should_copy_folder(project, name):
            continue
        if name not in present and await _create_folder_volume(client, project, name, folder):
            homes[name] = ALL_NODES
        is_initial = homes.get(name) != ALL_NODES
        report(Notice(_describe_folder_copy(project, name, on_all_nodes=not is_initial)))
        try:
            # The exact copy takes one local folder, so the moved parts follow as edits.
            unmoved = replace(folder, parts=folder.parts.difference(folder.moved), moved={})
            index, _ = await trio.to_thread.run_sync(
                _index_with_origins, unmoved, is_commit, [] if is_initial else None
            )
            node = (_find_co_mounted_volume_node(project, name, homes) or folder.node_id) if is_initial else None
            sync = await sync_files_to_volume(
                client, name, unmoved, index, index.entries, is_initial=is_initial, node=node
            )
            if folder.moved:
                index, _ = await trio.to_thread.run_sync(_index_with_origins, folder, is_commit)
                await sync_files_to_volume(
                    client, name, folder, replace(index, overwrite=[*folder.moved]), index.entries
                )
        except BaseException as error:
            if name not in present:
                # Ignore API errors: pipeline runs are not allowed to delete volumes, and the next deploy fills an empty
                # volume anyway.
                with trio.move_on_after(_CLEANUP_TIMEOUT_S, shield=True), suppress(ApiError):
                    await client.post("/volumes/delete", {"name": name, "force": True})
            if isinstance(error, OSError | ArchiveError):
                raise DeployError(f"{folder.path}: {error}") from error
            raise
        homes[name] = sync.node_id or homes.get(name)
        filled.add(name)
    return filled


async def _create_folder_volume(client: Client, project: Project, name: str, folder: FolderBackedVolume) -> bool:
    """Create the volume for a folder, and return whether it exists on all nodes. Raises ClientError."""
    stack = project.name
    body = {"name": name, "namespace": stack, "labels": {LABEL: stack, FOLDER_LABEL: "true"}}
    if folder.on_all_nodes:
        try:
            await client.post("/volumes/create", {**body, "type": "folder"})
        except ApiError as error:
            # Nodes below feature level 5 refuse the type.
            if error.status not in (400, 409, 422):
                raise
        else:
            return True
    await client.post("/volumes/create", body)
    return False


def _describe_folder_copy(project: Project, name: str, *, on_all_nodes: bool) -> str:
    copying = (
        f"copying {', '.join(map(_format_local_path_for_display, _list_mounted_paths(project.folders[name])))}"
        f" to volume {name}"
    )
    if on_all_nodes:
        return f"{copying}, which every node can mount"
    services = ", ".join(dict.fromkeys(each for each, mount in _list_folder_mounts(project) if mount["source"] == name))
    return (
        f"{copying}; all replicas of {services} will run on the volume's node, and wait while that node is down, unless"
        " the file has `x-hivemind: {copies: 2}` at its top"
    )


def _list_mounted_paths(folder: FolderBackedVolume) -> Collection[Path]:
    return [folder.locate(part) for part in sorted({"", *folder.moved} if "" in folder.parts else folder.parts)]


def _should_copy_folder(project: Project, name: str) -> bool:
    return _has_files(project.folders[name]) or _is_owned_by_service_user(project, name)


def _has_files(folder: FolderBackedVolume) -> bool:
    """Return whether a folder contains any files. An unreadable folder counts as containing files."""
    return any(
        path.is_file() or (path.is_dir() and (not os.access(path, os.R_OK) or any(path.iterdir())))
        for path in _list_mounted_paths(folder)
    )


def _is_owned_by_service_user(project: Project, name: str) -> bool:
    """Return whether a volume's local folder is owned by the non-root `user` of a service that mounts it.

    Such a folder is copied even if it is empty, because the service could not write to a fresh volume. Other empty
    folders are not copied, so the image determines the owner.
    """
    services = project.document["services"]
    users = {
        str(services[each].get("user")).partition(":")[0]
        for each, mount in _list_folder_mounts(project)
        if mount["source"] == name
    }
    owners = {str(path.stat().st_uid) for path in _list_mounted_paths(project.folders[name]) if path.is_dir()}
    return bool(users & owners - {"0"})


def _find_co_mounted_volume_node(project: Project, name: str, homes: Mapping[str, str | None]) -> str | None:
    """Return the node of another volume that is mounted together with the volume `name`, or None.

    All volumes of a container must be on the same node.
    """
    for service in project.document["services"].values():
        mounted = [mount.get("source") for mount in service.get("volumes", ()) if mount["type"] == "volume"]
        if name in mounted:
            for other in mounted:
                if homes.get(other) not in (None, ALL_NODES):
                    return homes[other]
    return None
