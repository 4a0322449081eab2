"""Describes data that a stack's service has written outside its volumes, and how to preserve it.

Such data is in the container's writable layer, and is lost when the container is replaced.
"""

import itertools
import posixpath
import re
import shlex
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Literal

from msgspec import Struct

from consensus.model.app import App
from consensus.model.database_data_paths import is_within
from consensus.model.mounts import normalize_path
from consensus.model.namespace import strip_namespace
from consensus.queries.deploys.git_stacks import find_stack_pipeline
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.queries.volumes.data_transfers import has_several_replicas, list_mounted_paths
from consensus.store.state import State
from runtime.container_access import OTHER_SITE_FILES, LayerData

_DATABASE_FOLDER = "db-data"
_DATA_FILE_FOLDER = "site-data"
_MAX_NAME_LENGTH = 40
_MAX_SCRIPTS = 3
"""If more scripts were written among a PHP site's code, the site has probably updated itself."""
_SETTINGS_FILE = re.compile(
    r"(.*(conf(ig(uration)?)?|cfg|settings|parameters|credentials)|db|database|env|local)([._-].*)?\.(php|inc|ini|ya?ml)",
    re.IGNORECASE,
)
_ENV_FILE = re.compile(r"\.env(\..+)?")
"""A copy in the project would replace the developer's own file, and would reach neither the image nor git."""
_DATA_FILE = re.compile(
    r"(?!\.|(composer|package|package-lock|manifest|robots|readme|license|version)\.).*\.([ct]sv|jsonl?|txt|dat)",
    re.IGNORECASE,
)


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
    effect = "the next deploy or restart deletes this data"
    if discarded is not None:
        effect = "deploys are refused, and a restart moves this data from the site into a kept copy"
    loss = f"{name} has {describe_data_paths(found)} outside a volume; {effect}"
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
    return _suggest_path(database.path, _DATABASE_FOLDER)


def _suggest_path(path: str, subfolder: str) -> str:
    folder, name = posixpath.split(path)
    return posixpath.join(folder, subfolder, name)


def format_discard_flags(paths: Iterable[str]) -> str:
    return shlex.join(word for path in dict.fromkeys(paths) for word in ("--discard-path", path))


def advise_persisting_data(state: State, app: App, found: Sequence[LayerData], discarded: Sequence[str] | None) -> str:
    """Return the steps that move the data onto volumes.

    `discarded` has the saved `discard_paths`, or is None if the stack's deploys need none.
    """
    databases = [each for each in found if not (each.folder or each.is_site_file)]
    settings, data, code = _classify_loose_files(found)
    moves = _plan_database_moves(app, databases)
    new_paths = {path: _suggest_path(path, _DATA_FILE_FOLDER) for path in data}
    stack, mounted = app.spec.namespace, list_mounted_paths(app.spec)
    folders = {*filter(None, (each.folder for each in found)), *moves.values()}
    folders |= {each for each in map(posixpath.dirname, new_paths.values()) if each not in mounted}
    shared = _map_folders_in_web_volumes(state, app, folders)
    # A new mount replaces the container before the project is deployed. Unlike a copy in the project, a secret is in
    # that very container, so the site is never without its settings and access rules.
    bridged = code if (folders or settings) and OTHER_SITE_FILES not in code else []
    secrets = dict(suggest_names(state, "secrets", stack, [*settings, *bridged]))
    given_up = [] if bridged or OTHER_SITE_FILES in code else code
    steps = [
        *_advise_copying_code(state, app, code),
        *(_advise_creating_secret(app, name, path, is_in_project=path in code) for name, path in secrets.items()),
        *_advise_moving_files(app, moves, new_paths),
        *(step for folder in shared for step in _advise_merging_into_web(app, folder, found, moves.values())),
        *_advise_mounting(state, app, folders - shared.keys(), secrets, shared.values()),
    ]
    if data:
        steps.append(f"change the site, and any access rules for these files, to use {', '.join(new_paths.values())}")
    if databases:
        paths, top = ", ".join(map(suggest_database_path, databases)), posixpath.dirname(databases[0].path)
        steps.append(f"change the app to open {paths} (a volume on {top} would hide new versions of the code)")
    # The unchanged app creates a moved database again, which stops the very deploy that changes the app.
    if recreated := [each.path for each in databases if each.path not in moves and discarded is not None]:
        steps.append(
            f"since the volume lacks what is in {', '.join(recreated)} now, fetch that and any -wal file with the `cp`"
            " command, outside the project's folder, and merge the rows that you need"
        )
    if discarded is not None and (given_up or recreated):
        steps.append(f"run `hivemind set web -n {stack} {format_discard_flags([*discarded, *given_up, *recreated])}`")
    if code or data or recreated:
        steps.append("deploy the project")
    if bridged:
        command = f"hivemind unset {_format_target(app)} {shlex.join(f'secrets.{path}' for path in bridged)}"
        steps.append(f"once that deploy has succeeded, run `{command}`, so that the project's files take over")
    if discarded is not None and (recreated or (code and not bridged)):
        steps.append(_advise_restoring_discard_paths(stack, discarded))
    return f"To keep it, {'; then '.join(steps)}"


def _classify_loose_files(found: Sequence[LayerData]) -> tuple[list[str], list[str], list[str]]:
    """Return the files that a PHP site has written among its code: its installer's settings, its data, and its code.

    A new file counts as data unless its name says otherwise, because only a volume keeps later writes.
    """
    loose = [each for each in found if each.is_site_file and not each.folder]
    scripts = sum(each.path.endswith(".php") for each in loose)
    has_updated_itself = scripts > _MAX_SCRIPTS or any(each.path == OTHER_SITE_FILES for each in loose)
    settings, data, code = list[str](), list[str](), list[str]()
    for each in loose:
        name = posixpath.basename(each.path)
        if _ENV_FILE.fullmatch(name):
            settings.append(each.path)
        elif _DATA_FILE.fullmatch(name) and not (each.is_project_file and has_updated_itself):
            data.append(each.path)
        elif each.is_project_file:
            code.append(each.path)
        elif _SETTINGS_FILE.fullmatch(name):
            settings.append(each.path)
        else:
            (code if has_updated_itself else data).append(each.path)
    return settings, data, code


def _plan_database_moves(app: App, databases: Sequence[LayerData]) -> dict[str, str]:
    """Return a new folder for each database among the code, by its path."""
    mounted = list_mounted_paths(app.spec)
    moves = {each.path: posixpath.dirname(suggest_database_path(each)) for each in databases}
    # Copying into a folder that already has a volume could overwrite the database that was saved there.
    return {path: folder for path, folder in moves.items() if not any(is_within(folder, each) for each in mounted)}


def _advise_copying_code(state: State, app: App, code: Sequence[str]) -> Iterator[str]:
    name, stack = strip_namespace(app.name), app.spec.namespace
    if OTHER_SITE_FILES in code:
        yield "update the project to the site's code"
    elif code:
        copies = (shlex.join([f"{name}:{path}", posixpath.relpath(path, "/app")]) for path in code)
        yield f"in the project's folder, run {', '.join(f'`hivemind cp {each} -n {stack}`' for each in copies)}"
        if find_stack_pipeline(state, stack) is not None:
            # Projects often ignore what their installer writes, and a push without it would succeed.
            add = shlex.join(["git", "add", "--force", "--", *(posixpath.relpath(path, "/app") for path in code)])
            yield f"run `{add}`, in case .gitignore excludes them, and commit"


def _advise_restoring_discard_paths(stack: str, discarded: Sequence[str]) -> str:
    """Return the last step after discarding paths for one deploy. Without it, the site's later edits would be lost."""
    command = f"set web -n {stack} {format_discard_flags(discarded)}"
    command = command if discarded else f"unset web -n {stack} discard_paths"
    return f"once that deploy has succeeded, run `hivemind {command}`, so that the site's later edits are not discarded"


def _advise_creating_secret(app: App, name: str, path: str, *, is_in_project: bool) -> str:
    stack = app.spec.namespace
    if is_in_project:
        local = shlex.quote(f"./{posixpath.relpath(path, '/app')}")
        return f"run `hivemind secret create {name} {local} --keep-newline -n {stack}`"
    fetch = f"hivemind cp {shlex.quote(f'{strip_namespace(app.name)}:{path}')} {name} -n {stack}"
    create = f"hivemind secret create {name} {name} --keep-newline -n {stack}"
    return f"run `{fetch}` and `{create}`, and delete your local {name} at once, before any commit or deploy"


def _advise_moving_files(app: App, databases: Mapping[str, str], data: Mapping[str, str]) -> Iterator[str]:
    """Yield the step that puts each of the `databases` into its new folder, and each `data` file at its new path."""
    if has_several_replicas(app):
        yield "save each replica's files with `hivemind cp`, because only those of a single replica are copied"
    elif databases or data:
        quote = shlex.quote
        commands = [f"mkdir -p {quote(to)} && cp -Rp {quote(path)}* {quote(to)}" for path, to in databases.items()]
        # A file left at its old path would have to be discarded, and later writes to it would go unnoticed.
        for path, to in data.items():
            commands.append(f"mkdir -p {quote(posixpath.dirname(to))} && mv -n {quote(path)} {quote(to)}")
        yield f"while nobody writes, run `hivemind exec {_format_target(app)} -- sh -c {quote(' && '.join(commands))}`"
        if set(map(posixpath.dirname, data.values())).intersection(list_mounted_paths(app.spec)):
            yield "if a file stays because its new path is taken, merge it into that file and delete it"


def _map_folders_in_web_volumes(state: State, app: App, folders: Collection[str]) -> dict[str, tuple[str, str]]:
    """Return the name and path of the volume that web has at or in each of another service's `folders`, by folder."""
    web = find_row_by_name(state, "apps", app.spec.namespace, "web")
    if web is None or web.name == app.name:
        return {}
    # The innermost mount comes last, and so wins.
    mounts = sorted(web.spec.volumes, key=lambda each: normalize_path(each.mount_path))
    own = list_mounted_paths(app.spec)
    inner = {normalize_path(each.mount_path) for each in mounts}.difference(own)
    paths = sorted({*folders, *(path for path in inner if any(is_within(path, each) for each in folders))})
    found = {path: each for path in paths for each in mounts if is_within(path, normalize_path(each.mount_path))}
    return {
        path: (strip_namespace(each.name), normalize_path(each.mount_path))
        for path, each in found.items()
        if not (each.read_only or each.per_replica) and each.sub_path is None
    }


def _advise_merging_into_web(
    app: App, folder: str, found: Sequence[LayerData], database_folders: Collection[str]
) -> Iterator[str]:
    """Yield the steps that add the files in `folder` to web's volume, which takes none when it is mounted again."""
    name, stack, quote = strip_namespace(app.name), app.spec.namespace, shlex.quote
    each_replica = ", for each replica" if has_several_replicas(app) else ""
    databases = [each.path for each in found if each.kind == "database" and not each.is_site_file]
    # A journal of this service's database would corrupt web's database of the same name.
    if folder in database_folders or any(is_within(path, folder) for path in databases):
        yield (
            f"since web's volume may have its own database in {folder}, fetch that folder with the `cp` command"
            f"{each_replica}, outside the project's folder, and merge the rows and files that you need"
        )
        return
    staged, target = f"/tmp/from-{name}", quote(f"{folder}/{{}}")
    move = f"find . -type d -exec mkdir -p {target} \\; -o -exec mv -n {{}} {target} \\;"
    yield (
        f"while {name} does not write, run `hivemind cp -a {quote(f'{name}:{folder}/.')} web:{staged} -n {stack}` and"
        f" `hivemind exec web -n {stack} -- sh -c {quote(f'cd {staged} && {move} && rm -r {staged}')}`{each_replica},"
        " which add its files to web's volume and replace none"
    )


def _advise_mounting(
    state: State, app: App, folders: Collection[str], secrets: Mapping[str, str], shared: Collection[tuple[str, str]]
) -> Iterator[str]:
    """Yield a single `set` command for all mounts, because that command replaces the container.

    `folders` get new volumes, and `shared` has the names and paths of web's.
    """
    tops = [each for each in sorted(folders) if not any(is_within(each, other) for other in folders if other != each)]
    volumes = [*suggest_names(state, "volumes", app.spec.namespace, tops), *sorted(set(shared))]
    flags = [f"-v {shlex.quote(':'.join(each))}" for each in volumes]
    if flags := flags + [f"--secret {shlex.quote(':'.join(each))}" for each in secrets.items()]:
        effect = ", which copies the files" if tops and not has_several_replicas(app) else ""
        if shared:
            effect = f"{effect and f'{effect} into the new volumes'}; what web's volume hides becomes a kept copy"
        yield f"run `hivemind set {_format_target(app)} {' '.join(flags)}`{effect}"


def _format_target(app: App) -> str:
    return f"{strip_namespace(app.name)} -n {app.spec.namespace}"


def suggest_names(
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
