"""Parses a compose file on the server, from its text and the supporting files that the client sent."""

import tempfile
from collections.abc import Callable, Collection, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from api.compose_syntax.errors import ComposeError
from api.formats.compose.files import ComposeAnswer, ComposeFiles
from api.formats.compose.loader.build_secrets import drop_build_only_secrets
from api.formats.compose.loader.built_images import get_service_image_name
from api.formats.compose.loader.loading import EXPANSION_CAUSES, Project, load
from api.formats.compose.loader.local_files import embed_local_files
from api.formats.compose.loader.mounted_paths import MountedPaths, spell_source
from api.formats.compose.loader.source_files import write
from api.formats.compose.mounts.facts import ProjectFacts, SourceHome
from api.formats.compose.mounts.layout import resolve_homes
from api.formats.compose.translation import ExistingObjects
from api.formats.compose.web_ports import list_web_ports
from api.http.errors import InvalidRequest
from consensus.encoding.expansion_limits import ExpansionBudget, TooLarge
from consensus.model.cluster_image import tagged

_MISSING_FILES_HINT = "`hivemind stack deploy` sends the files of its folder, too"


def read_project(
    name: str,
    files: ComposeFiles,
    present: ExistingObjects = ExistingObjects(),  # noqa: B008
    *,
    is_whole: bool = False,
    stack_variables: Mapping[str, str] = {},
    secret_values: Mapping[str, str] = {},
) -> ComposeAnswer:
    """Parse and return the project in `files`. Raises InvalidRequest.

    This function blocks, so call it in a worker thread.

    `present` has the stack's objects, whose source files are not needed again.
    `is_whole` says that the project has no files other than `files`.
    `stack_variables` and `secret_values` are passed to `load`.
    """
    # Use a private folder, so that no path in the compose file resolves to this node's files.
    with tempfile.TemporaryDirectory(prefix="hivemind-compose-") as folder:
        root = Path(folder)
        try:
            given = frozenset(write(files, root))
        except ValueError as error:
            raise InvalidRequest(str(error)) from None
        for number, path in enumerate(files.overrides):
            if root / path not in given:
                raise InvalidRequest(f"overrides[{number}]: expected the name of one of `files`, got {path!r}")

        def read(path: Path) -> bytes:
            if path not in given:
                raise FileNotFoundError(2, f"the node does not have this file; {_MISSING_FILES_HINT}")
            return path.read_bytes()

        try:
            chosen = [root / path for path in (files.main, *files.overrides)]
            loaded = load(
                chosen,
                read=read,
                environment=files.environment,
                name=name,
                stack_variables=stack_variables,
                secret_values=secret_values,
            )
            project = _reuse_existing_secrets_and_images(drop_build_only_secrets(loaded), given, present)
            resolve = partial(resolve_homes, volumes=present.volumes, around=present.surroundings)
            missing = list(_find_missing_files(project, root, given, resolve, present.volumes))
            if missing:
                raise InvalidRequest(
                    f"file: {'; '.join(missing)}: the node does not have these files; {_MISSING_FILES_HINT}"
                )
            access = {root / path: file.get_access() for path, file in files.all.items()}
            embedded = embed_local_files(project, root, resolve, copies=False, get_access=access.__getitem__)
        except (ComposeError, TooLarge, OSError) as error:
            raise InvalidRequest(f"file: {str(error).replace(f'{folder}/', '')}") from None
        created = set(embedded.document.get("volumes", {})) - set(project.document.get("volumes", {}))
        notes = [
            f"the folder of volume {volume} is empty at first; {_MISSING_FILES_HINT}"
            for volume in sorted(created - set(present.volumes))
            if not is_whole
        ]
        secret = {item.get("file") for item in loaded.document.get("secrets", {}).values()}
        kept = {path: file for path, file in files.files.items() if str(root / path) not in secret}
        warnings, ports = [*embedded.warnings, *notes], list_web_ports(embedded.document)
        return ComposeAnswer(
            embedded.document_for_deploy, replace(files, files=kept), warnings, ports, dict(stack_variables)
        )


def _reuse_existing_secrets_and_images(project: Project, given: Collection[Path], present: ExistingObjects) -> Project:
    """Return `project` with the stack's existing secrets and built images in place of missing sources."""
    secrets = {
        key: {"external": True}
        if _is_secret_source_missing(item, project, given) and key.lower() in present.secrets
        else item
        for key, item in project.document.get("secrets", {}).items()
    }
    services, notes = dict(project.document["services"]), []
    for key, service in services.items():
        image, kept = get_service_image_name(project.name, key, service), present.builds.get(key.lower())
        # A clone runs an image named after its source stack, and after a rollback the name refers to a newer build.
        if kept is not None and (not service.get("image") or tagged(kept.partition("@")[0]) == tagged(image)):
            image = kept
        if service.get("build") and (image == kept or tagged(image) in present.images):
            services[key] = {**{name: value for name, value in service.items() if name != "build"}, "image": image}
            notes.append(f"services.{key}.build: {image} stays as it is; `hivemind stack deploy` builds it")
    document = {**project.document, "secrets": secrets, "services": services}
    return replace(project, document=document, warnings=(*project.warnings, *notes))


def _is_secret_source_missing(item: Mapping[str, Any], project: Project, given: Collection[Path]) -> bool:
    if "file" in item:
        return Path(item["file"]) not in given
    return "environment" in item and item["environment"] not in project.variables


def _find_missing_files(
    project: Project,
    folder: Path,
    given: Collection[Path],
    resolve: Callable[[ProjectFacts], Mapping[str, SourceHome]],
    volumes: Collection[str],
) -> Iterator[str]:
    # Clear `beside`, because its paths would refer to this node's files.
    paths = MountedPaths(replace(project, beside=frozenset()), folder, ExpansionBudget(EXPANSION_CAUSES))
    homes = resolve(paths.describe(can_copy=False, folder_name=None, repository=()))
    for kind in ("secrets", "configs"):
        for name, item in project.document.get(kind, {}).items():
            if "file" in item and Path(item["file"]) not in given:
                yield f"{kind}.{name}.file"
    for name, service in project.document["services"].items():
        for i, mount in enumerate(service.get("volumes", ())):
            source = Path(mount.get("source") or "/")
            looks_like_file = source.is_relative_to(folder) and "." in source.name.lstrip(".") and not source.exists()
            if mount["type"] != "bind" or not (source in project.beside or looks_like_file):
                continue
            place = None if source in project.beside else homes.get(spell_source(project, folder, mount) or "")
            if place is None or place.volume not in volumes:
                yield f"services.{name}.volumes[{i}]"
