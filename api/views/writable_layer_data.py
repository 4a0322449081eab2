"""Describes data that a stack's service has written outside its volumes, and how to preserve it.

Such data is in the container's writable layer, and is lost when the container is replaced.
"""

from __future__ import annotations

import itertools
import posixpath
import re
import shlex
from collections.abc import Iterable, Iterator, Sequence
from typing import Literal

from msgspec import Struct

from consensus.model.app import App
from consensus.model.database_data_paths import is_within
from consensus.model.namespace import strip_namespace
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.queries.volumes.data_transfers import has_several_replicas, list_mounted_paths
from consensus.store.state import State
from runtime.container_access import OTHER_SITE_FILES, LayerData

_DATABASE_FOLDER = "db-data"
_MAX_NAME_LENGTH = 40
_MAX_SETTINGS_FILES = 3
"""If more files were written among a PHP site's code, the site has probably updated itself."""


class StackLayerData(Struct, frozen=True, kw_only=True):
    """Databases and upload folders that are not on a volume, and would be deleted with a service's container.

    Attributes:
        paths: their paths in the container; empty if a requested scan has not finished.
        message: the warning, with the commands that preserve the data.
    """

    service: str
    paths: list[str]
    message: str


def describe_data_outside_volumes(
    state: State, app: App, found: Sequence[LayerData], discarded: Sequence[str] | None
) -> StackLayerData:
    name = strip_namespace(app.name)
    loss = f"{name} has {describe_data_paths(found)} outside a volume; the next deploy or restart deletes this data"
    paths = [each.path for each in found]
    advice = advise_persisting_data(state, app, found, discarded)
    return StackLayerData(service=name, paths=paths, message=f"{loss}. {advice}")


def describe_data_paths(found: Sequence[LayerData]) -> str:
    return ", ".join(f"{_name_data(each)} {each.path}" for each in found)


def _name_data(data: LayerData) -> str:
    if data.path == OTHER_SITE_FILES and data.is_site_file:
        return "further files in"
    if data.is_site_file:
        return "files in" if data.folder else "the file"
    return "the database" if data.kind == "database" else "uploads in"


def suggest_database_path(database: LayerData) -> str:
    """Return a new path, in its own subfolder, for a database file that shares a folder with the app's code."""
    folder, name = posixpath.split(database.path)
    return posixpath.join(folder, _DATABASE_FOLDER, name)


def format_discard_flags(paths: Iterable[str]) -> str:
    return shlex.join(word for path in dict.fromkeys(paths) for word in ("--discard-path", path))


def advise_persisting_data(state: State, app: App, found: Sequence[LayerData], discarded: Sequence[str] | None) -> str:
    """Return the steps that move the data onto volumes.

    All volumes are added in a single `set` command, because that command replaces the container. `discarded` has
    the saved `discard_paths`, or is None if the stack's deploys need none.
    """
    target, mounted = f"{strip_namespace(app.name)} -n {app.spec.namespace}", list_mounted_paths(app.spec)
    among_code = [each for each in found if not (each.folder or each.is_site_file)]
    moves = {each.path: posixpath.dirname(suggest_database_path(each)) for each in among_code}
    # Copying into a folder that already has a volume could overwrite the database that was saved there.
    moves = {path: folder for path, folder in moves.items() if not any(is_within(folder, each) for each in mounted)}
    folders = sorted({*filter(None, (each.folder for each in found)), *moves.values()})
    folders = [each for each in folders if not any(is_within(each, other) for other in folders if other != each)]
    steps, has_several = [], has_several_replicas(app)
    stack, loose = app.spec.namespace, [each for each in found if each.is_site_file and not each.folder]
    settings = [each.path for each in loose if not each.is_project_file]
    settings = settings if len(settings) <= _MAX_SETTINGS_FILES else []
    if code := [each.path for each in loose if each.path not in settings]:
        copies = (shlex.join([f"{strip_namespace(app.name)}:{path}", posixpath.relpath(path, "/app")]) for path in code)
        commands = (f"`hivemind cp {each} -n {stack}`" for each in copies)
        is_too_many = OTHER_SITE_FILES in code
        steps.append(
            "update the project to the site's code"
            if is_too_many
            else f"in the project's folder, run {', '.join(commands)}"
        )
        if discarded is not None and not is_too_many:
            steps.append(f"run `hivemind set web -n {stack} {format_discard_flags([*discarded, *code])}`")
    # Unlike a copy in the project, a secret is in the very next container, so the site is never without its settings.
    secrets = list(_suggest_names(state, "secrets", stack, settings))
    for name, path in secrets:
        fetch = f"hivemind cp {shlex.quote(f'{strip_namespace(app.name)}:{path}')} {name} -n {stack}"
        steps.append(f"run `{fetch}` and `hivemind secret create {name} {name} --keep-newline -n {stack}`")
    if has_several:
        steps.append("save each replica's files with `hivemind cp`, because only those of a single replica are copied")
    elif moves:
        commands = (
            f"mkdir -p {shlex.quote(to)} && cp -Rp {shlex.quote(path)}* {shlex.quote(to)}" for path, to in moves.items()
        )
        steps.append(f"while nobody writes, run `hivemind exec {target} -- sh -c {shlex.quote(' && '.join(commands))}`")
    flags = [f"-v {shlex.quote(':'.join(each))}" for each in _suggest_names(state, "volumes", stack, folders)]
    if flags := flags + [f"--secret {shlex.quote(':'.join(each))}" for each in secrets]:
        effect = ", which copies the files" if folders and not has_several else ""
        steps.append(f"run `hivemind set {target} {' '.join(flags)}`{effect}")
    if code:
        steps.append("deploy the project")
    if among_code:
        paths, top = ", ".join(map(suggest_database_path, among_code)), posixpath.dirname(among_code[0].path)
        steps.append(f"change the app to open {paths} (a volume on {top} would hide new versions of the code)")
    if secrets:
        steps.append(f"delete your local {', '.join(name for name, _ in secrets)}")
    return f"To keep it, {'; then '.join(steps)}"


def _suggest_names(
    state: State, table: Literal["volumes", "secrets"], stack: str, paths: Sequence[str]
) -> Iterator[tuple[str, str]]:
    """Yield a name that is unused in `table` for each path, with that path.

    The name must be unused because existing files are copied only into a new volume.
    """
    taken: set[str] = set()
    for path in paths:
        stem = re.sub(r"[^a-z0-9]+", "-", posixpath.basename(path).lower())[:_MAX_NAME_LENGTH].strip("-") or "data"
        names = itertools.chain([stem], (f"{stem}-{number}" for number in itertools.count(2)))
        name = next(each for each in names if each not in taken and find_row_by_name(state, table, stack, each) is None)
        taken.add(name)
        yield name, path
