"""Export a stack's recovery point as a Docker Compose project, with its volumes, dumps and images."""

import os
import platform
import re
import shlex
import shutil
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path

import trio
import yaml
from msgspec import Struct
from msgspec.structs import replace

from consensus.model.architecture import normalize_architecture
from consensus.model.cluster_image import tagged
from consensus.model.image_pin import iter_pinned_images
from consensus.model.namespace import make_valid_name, strip_namespace
from consensus.model.recovery_point import RecoveryPoint, SavedImage, VolumeEntry
from consensus.model.stack_backup_contents import StackContents, decode_contents
from hivemind.recovery.export.compose import VOLUMES, ComposeProject, ProjectFile
from hivemind.recovery.export.exportable_point import ExportablePoint, ExportError, FileMetadata, PointSummary, Write
from hivemind.recovery.export.images import StoredImageReader, list_config_and_layer_digests
from hivemind.recovery.export.output_files import create_new_directory_atomically, create_new_file_atomically
from hivemind.recovery.export.restic_script import SCRIPT, build_restic_restore_script
from hivemind.recovery.export.unlocking import translate_read_errors
from hivemind.recovery.export.volumes import DatabaseDumpPoint, FileArchivePoint, normalize_archive_path
from runtime.backups.repository.errors import FilesDamaged, RepositoryDamaged
from runtime.backups.repository.repository import CONTENTS_FILE, Repository
from runtime.registry.manifests import Manifest
from runtime.volumes.backups.dump_command_lines import build_preset_command, build_preset_environment

_DUMPS, _HOST_PATHS, _IMAGES, _LOAD_SCRIPT = "dumps", "host-paths", "images", "load.sh"
_REGISTRY_IMAGES = "registry-images"
_WITHOUT_REGISTRY = (
    f"If a registry lacks an image, run `tar -C {_REGISTRY_IMAGES} -cf - . | docker load`, and remove the digest from"
    " its name in compose.yaml."
)
_SUFFIXES = {"postgres": "sql", "mysql": "sql", "redis": "rdb"}
_LOAD_SCRIPT_HEADER = """#!/bin/sh
# Loads the images and database dumps. Run it once, before the first `docker compose up`.
set -eu
cd "$(dirname "$0")"
if [ -e .loaded ]; then
  echo "Already loaded. To replace the databases with the dumps again, delete the file .loaded first." >&2
  exit 1
fi
# Variables in the shell must not direct a dump to another project.
unset COMPOSE_FILE COMPOSE_PROJECT_NAME"""


class _ExportPlan(Struct):
    """The contents of an export. `parts` and `files` are keyed by relative path, and `images` by tag."""

    parts: dict[str, FileArchivePoint | DatabaseDumpPoint]
    notes: list[str]
    files: dict[str, ProjectFile] = {}
    images: dict[str, list[str]] = {}
    sub_paths: list[tuple[str, str]] = []
    source: str = ""


class _QuotingYamlDumper(yaml.SafeDumper):
    """A YAML dumper that also quotes strings that only YAML 1.2 reads as numbers, such as ``1e3`` and ``089``."""

    def represent_text(self, text: str) -> yaml.ScalarNode:
        is_ambiguous = re.match(r"[-+]?[._]*[0-9]", text) or not text.isprintable()
        return self.represent_scalar("tag:yaml.org,2002:str", text, '"' if is_ambiguous else None)


_QuotingYamlDumper.add_representer(str, _QuotingYamlDumper.represent_text)


class StackRecoveryPoint(ExportablePoint):
    damaged_files: dict[str, None]

    def __init__(self, repository: Repository, point: RecoveryPoint) -> None:
        self._repository, self._point, self._images = repository, point, StoredImageReader(repository)
        self.is_automatic, self.damaged_files = point.complete, {}
        self.cluster = point.incarnation
        self.summary = PointSummary(
            name=point.name,
            kind="stack" if point.complete else "incomplete stack",
            point=point.id,
            at_s=int(point.at_s),
            encrypted=True,
            size_bytes=point.stored_bytes,
        )

    def open_volume(self, entry: VolumeEntry) -> FileArchivePoint | DatabaseDumpPoint:
        @asynccontextmanager
        async def read(only: str | None = None) -> AsyncIterator[AsyncIterator[bytes]]:
            lost: list[str] = []
            try:
                async with self._repository.read_volume(
                    self._point, entry, only, lost=lost if self.salvages else None
                ) as pieces:
                    yield pieces
            except FilesDamaged as error:
                lost = list(error.paths)
                raise
            finally:
                folder = next(path for path, each in self._map_paths_to_volumes().items() if each == entry)
                self.damaged_files.update(dict.fromkeys(folder if entry.dump else f"{folder}/{each}" for each in lost))

        return DatabaseDumpPoint(self.summary, read) if entry.dump else FileArchivePoint(self.summary, read, read)

    async def verify(self) -> None:
        for part in (await self._plan_export()).parts.values():
            await part.verify()
        with translate_read_errors(self._point.id):
            for digest in sorted(self._point.image_blobs):
                await self._images.copy(digest, lambda _: None)
            try:
                await self._repository.check_restic_only_objects(self._point)
            except RepositoryDamaged as error:
                raise ExportError(f"restic cannot restore {self._point.id}: {error}") from error
            if self._point.project is not None:
                project = replace(self._point, volumes=())
                await self._repository.verify_objects(project, await self._repository.list_objects(project))

    async def list_files(self, show: Callable[[str], object]) -> None:
        plan = await self._plan_export()
        for path in sorted(plan.files):
            show(path)
        for path, part in plan.parts.items():
            if isinstance(part, DatabaseDumpPoint):
                show(path)
            else:
                await part.list_files(partial(lambda folder, name: show(f"{folder}/{name}"), path))

    async def stream_file(self, path: str, write: Write) -> FileMetadata | None:
        path, parts = normalize_archive_path(path), self._open_volumes()
        top = "/".join(path.split("/")[:2])
        # Skip planning for volume data, so that it stays readable even if the specs are damaged.
        plan = _ExportPlan(parts, []) if top in parts else await self._plan_export()
        if (file := plan.files.get(path)) is not None:
            write(file.content)
            return FileMetadata(file.mode, file.uid, file.gid)
        if path in plan.parts:
            await plan.parts[path].stream_whole_backup(write)
            return None
        if isinstance(part := plan.parts.get(top), FileArchivePoint):
            return await part.stream_file(path.removeprefix(f"{top}/"), write)
        raise ExportError(f"--file: {self._point.id} has no file {path!r}; --list shows its files")

    async def stream_whole_backup(self, write: Write) -> None:
        raise ExportError(f"--to: expected a directory for a stack; `--file {VOLUMES}/NAME` prints a volume as a tar")

    async def extract(self, destination: Path) -> list[str]:
        with create_new_directory_atomically(destination) as directory:
            plan = await self._plan_export()
            for path, file in plan.files.items():
                _write_file(directory / path, file)
            for path, part in plan.parts.items():
                (directory / path).parent.mkdir(exist_ok=True)
                with self._skip_damaged_part_if_salvaging(plan, path):
                    plan.notes += [f"{path}: {remark}" for remark in await part.extract(directory / path)]
            for volume, path in plan.sub_paths:
                _create_volume_subpath(directory / VOLUMES / volume, path)
            if plan.images:
                with (
                    self._skip_damaged_part_if_salvaging(plan, _IMAGES),
                    create_new_directory_atomically(directory / _IMAGES) as images,
                ):
                    await self._images.write_docker_archive(plan.images, images)
            if by_tag := {tagged(each.name): each.blobs for each in self._list_saved_registry_images()}:
                (directory / _REGISTRY_IMAGES).mkdir()
                try:
                    await self._images.write_docker_archive(by_tag, directory / _REGISTRY_IMAGES)
                    plan.notes.append(_WITHOUT_REGISTRY)
                except RepositoryDamaged as error:
                    shutil.rmtree(directory / _REGISTRY_IMAGES)
                    plan.notes.append(f"The registry images are not exported: {error}.")
        if os.geteuid() != 0:
            plan.notes.append("All files belong to you. Export as root to keep their owners, which most images need.")
        if not plan.files:
            return plan.notes
        steps = [
            f"cd {shlex.quote(str(destination))}",
            *[f"./{_LOAD_SCRIPT}"] * (_LOAD_SCRIPT in plan.files),
            "docker compose up -d",
        ]
        return [*plan.notes, f"The project contains secrets in plain text. To start it: {' && '.join(steps)}"]

    @contextmanager
    def _skip_damaged_part_if_salvaging(self, plan: _ExportPlan, path: str) -> Iterator[None]:
        """When salvaging, skip a part of the export that is entirely damaged, instead of raising ExportError."""
        try:
            with translate_read_errors(self._point.id):
                yield
        except ExportError as error:
            if not self.salvages or not isinstance(error.__cause__, RepositoryDamaged):
                raise
            self.damaged_files[path] = None
            plan.notes.append(f"{path} is not exported: {error.__cause__}.")

    async def build_restic_project(self, contents: bytes) -> dict[str, bytes]:
        """Return the files of the project snapshot for restic, by path.

        The point's manifest need not be written yet.
        """
        plan, entries = await self._plan_export(contents, loads_images=False), self._map_paths_to_volumes()
        notes = [f"restic does not have the image {tag}: build it again with this tag." for tag in plan.images]
        folders = sorted(plan.parts.keys() - entries.keys())
        notes += (f"restic does not have the folder {path}: copy it from the stack's source." for path in folders)
        notes += [plan.source] if notes else []
        steps = [*[f"./{_LOAD_SCRIPT}"] * (_LOAD_SCRIPT in plan.files), "docker compose up -d"]
        notes.append(f"To start the project, run this in its directory: {' && '.join(steps)}")
        script = build_restic_restore_script(self._point, entries, plan.files, plan.sub_paths, [*plan.notes, *notes])
        return {path: file.content for path, file in plan.files.items()} | {SCRIPT: script}

    def _list_saved_registry_images(self) -> list[SavedImage]:
        """Return the saved registry images, with those for this machine's architecture last."""
        return sorted(
            self._point.images_outside_cluster_registry,
            key=lambda each: each.architecture == normalize_architecture(platform.machine()),
        )

    def _map_paths_to_volumes(self) -> dict[str, VolumeEntry]:
        """Map export paths to the point's volumes.

        If a volume had separate data on each node, the first gets the plain name, and the others get an ``@node``
        suffix.
        """
        entries: dict[str, VolumeEntry] = {}
        for entry in self._point.volumes:
            name = strip_namespace(entry.name)
            path = f"{_DUMPS}/{name}.{_SUFFIXES.get(entry.dump, 'dump')}" if entry.dump else f"{VOLUMES}/{name}"
            path = f"{_HOST_PATHS}/{name}" if entry.host_path else path
            entries[f"{path}@{make_valid_name(entry.node)}" if path in entries else path] = entry
        return entries

    def _open_volumes(self) -> dict[str, FileArchivePoint | DatabaseDumpPoint]:
        return {path: self.open_volume(entry) for path, entry in self._map_paths_to_volumes().items()}

    async def _plan_export(self, data: bytes | None = None, *, loads_images: bool = True) -> _ExportPlan:
        """Plan the export.

        `data` holds the encoded specs and secrets, which by default are read from the repository.
        """
        point = self._point
        # Use a distinct project name. Under the stack's own name, the export could take over the containers and volumes
        # of the original compose project.
        name = f"{re.sub('[^a-z0-9]+', '-', point.name)}-{point.id.partition('-')[2]}"
        notes = [f"Not in the backup: {what} ({why})." for what, why in point.uncovered.items()]
        for path, each in self._map_paths_to_volumes().items():
            if each.consistency == "live":
                notes.append(f"{each.title[0].upper()}{each.title[1:]} was copied while in use.")
            if each.host_path:
                notes.append(f"The project mounts the host path {each.host_path}: copy it there from {path}.")
        plan = _ExportPlan(self._open_volumes(), notes)
        with self._skip_damaged_part_if_salvaging(plan, "compose.yaml"):
            data = data or await self._repository.read_contents(point, salvages=self.salvages)
        if data is None:
            return plan
        with translate_read_errors(point.id):
            contents = await trio.to_thread.run_sync(decode_contents, data)
            tags = await self._add_images_to_plan(plan, contents, name)
            filled = [path.removeprefix(f"{VOLUMES}/") for path in plan.parts if path.startswith(f"{VOLUMES}/")]
            project = await trio.to_thread.run_sync(ComposeProject, name, contents, filled, tags)
        plan.notes = [each if each.isprintable() else ascii(each) for each in (*plan.notes, *project.notes)]
        text = "".join(f"# {line}\n" for line in (f"Stack {point.name}, recovery point {point.id}.", *plan.notes))
        text += await trio.to_thread.run_sync(_format_yaml, project.document)
        plan.files = {"compose.yaml": ProjectFile(text.encode()), CONTENTS_FILE: ProjectFile(data), **project.files}
        plan.sub_paths, plan.source = project.sub_paths, _describe_source(contents)
        steps = [f"tar -C {_IMAGES} -cf - . | docker load"] if plan.images and loads_images else []
        if steps := [*steps, *self._plan_dump_load_commands(plan, contents)]:
            plan.files[_LOAD_SCRIPT] = ProjectFile(
                "\n".join([_LOAD_SCRIPT_HEADER, *steps, "touch .loaded\n"]).encode(), 0o700
            )
        return plan

    async def _add_images_to_plan(self, plan: _ExportPlan, contents: StackContents, project: str) -> dict[str, str]:
        """Add the cluster-hosted images and the project's folders to `plan`, and return each image's new tag."""

        async def find(image: str) -> Manifest | None:
            try:
                return await self._images.find_manifest(contents, image)
            except RepositoryDamaged as error:
                if self._point.complete and not self.salvages:
                    raise
                plan.notes.append(f"Not in the backup: image {image} ({error}).")
                return None

        tags: dict[str, str] = {}
        for image in sorted({image for spec in contents.workloads for image in iter_pinned_images(spec)}):
            if (manifest := await find(image)) is not None:
                tags[image] = (
                    f"{project}:"
                    f"{make_valid_name(strip_namespace(image.partition('@')[0]).partition(':')[0])}-{len(tags) + 1}"
                )
                plan.images[tags[image]] = list_config_and_layer_digests(manifest)
        for name, volume in contents.volumes.items():
            if volume.type == "folder" and (manifest := await find(volume.image)) is not None:
                archive = partial(self._images.read_blob, manifest.layers[0].digest)
                plan.parts[f"{VOLUMES}/{name}"] = FileArchivePoint(self.summary, archive)
        return tags

    def _plan_dump_load_commands(self, plan: _ExportPlan, contents: StackContents) -> Iterator[str]:
        """Yield the shell commands that load the database dumps, and add the scripts that they need to `plan`."""
        loaded = set()
        for path, entry in sorted(self._map_paths_to_volumes().items()):
            if entry.dump not in _SUFFIXES or entry.app not in contents.apps or entry.app in loaded:
                plan.notes += [f"{path} must be loaded manually."] if entry.dump else []
                continue
            loaded.add(entry.app)
            script, app = f"{_DUMPS}/load-{entry.dump}.sh", shlex.quote(entry.app)
            plan.files[script] = ProjectFile(build_preset_command(entry.dump, "restore")[-1].encode())
            variables = build_preset_environment(entry.dump, contents.apps[entry.app])
            flags = shlex.join(["-T", *(f"--env={key}={value}" for key, value in variables.items())])
            yield f"docker compose up -d {app}"
            yield f'docker compose exec {flags} {app} sh -c "$(cat {script})" <{shlex.quote(path)}'


def _describe_source(contents: StackContents) -> str:
    """Return a sentence that says where the stack's code came from."""
    commit, git = "" if contents.deploy is None else contents.deploy.source.commit, contents.git
    if not commit:
        return "The stack's source is the folder from which it was deployed."
    text = f"The stack's source is commit {commit} of {'its git repository' if git is None else git.repository_url}"
    text += f", folder {git.path}." if git is not None and git.path else "."
    return text if text.isprintable() else ascii(text)


def _format_yaml(document: object) -> str:
    return yaml.dump(document, Dumper=_QuotingYamlDumper, sort_keys=False, allow_unicode=True, width=1 << 30)


def _write_file(path: Path, file: ProjectFile) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    with create_new_file_atomically(path) as write:
        write(file.content)
    if os.geteuid() == 0:
        os.chown(path, file.uid, file.gid)
    path.chmod(file.mode)


def _create_volume_subpath(volume: Path, path: str) -> None:
    """Create a volume's mounted subpath if it is missing. Raises ExportError if it escapes the volume.

    Docker follows symlinks in the source of a bind mount, and a container may have created one.
    """
    place = Path(os.path.realpath(f"{volume}/{path}"))
    if not place.is_relative_to(volume.resolve()):
        raise ExportError(f"the mounted path {path!r} leads out of its volume; use `--file {VOLUMES}/{volume.name}`")
    if not place.exists():
        place.mkdir(parents=True)
