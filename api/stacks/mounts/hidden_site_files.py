"""Checks a PHP site's deploy for changes of files that a volume or secret hides, and that would have no effect.

A changed access rule is refused until the running site has the same file. Other code gets a warning. A volume
that the site does not mount yet cannot be read, so the rules that it would hide must be mounted over it as secrets.
"""

import io
import json
import posixpath
import shlex
import tarfile
from collections.abc import Collection, Iterator, Mapping

import msgspec
import trio
from msgspec.structs import replace

from api.deploy_engine.settings.store import translate_secret_unavailable
from api.dispatch.call import Call
from api.formats.compose.files import ComposeFiles
from api.formats.compose.loader.built_images import is_php_site
from api.formats.compose.loader.file_digests import (
    ACCESS_RULE_FILES,
    FileDigests,
    compute_file_digest,
    read_file_digests,
)
from api.http.errors import Conflict, InvalidRequest
from api.stacks.source.stored_files import load_files
from api.views.writable_layer_data import suggest_names
from consensus.model.app import App
from consensus.model.app_spec import AppSpec
from consensus.model.database_data_paths import is_within
from consensus.model.mounts import DataKind, DataMount, VolumeMount, normalize_path
from consensus.model.namespace import strip_namespace
from consensus.model.spec_patch import apply_patch
from consensus.model.stack_settings import StackSettings
from consensus.model.task import Task
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.queries.volumes.copy_records import find_live_copy
from consensus.queries.volumes.data_transfers import (
    keeps_site_files,
    list_file_mount_paths,
    list_mounted_paths,
    list_replicas_with_containers,
)
from consensus.store.state import State
from runtime.container_access import FileMissing, GatewayError

_READ_TIMEOUT_S = 30.0
_MAX_ARCHIVE_BYTES = 4 << 20
_MAX_NAMED_FILES = 10


async def check_hidden_site_files(call: Call, stack: str, files: ComposeFiles | None) -> list[str]:
    """Return the warnings about a deploy of `files`. Raises Conflict if a changed access rule would have no effect."""
    web = find_row_by_name(call.state, "apps", stack, "web")
    if files is None or web is None or not is_php_site(files.file) or not (mounted := list_mounted_paths(web.spec)):
        return []
    new, old = _read_digests(files), _read_digests(await load_files(call, stack))

    def is_hidden(path: str) -> bool:
        return any(is_within(normalize_path(f"/app/{path}"), each) for each in mounted if is_within(each, "/app"))

    changed = {
        path: digest
        for path, digest in new.access_rules.items()
        if posixpath.basename(path) in ACCESS_RULE_FILES and is_hidden(path) and digest != old.access_rules.get(path)
    }
    if changed and (outdated := await _list_outdated_files(call, web, changed)):
        raise Conflict(_describe_outdated_rules(stack, web.spec, outdated))
    ignored = [*_list_changed_code(old, new), *filter(is_hidden, old.access_rules.keys() - new.access_rules.keys())]
    advice = "make the same changes in the running site, with `hivemind cp`, `exec` or `secret update`"
    return [f"a volume or secret hides the changes of {_join_paths(ignored)}; {advice}"] if ignored else []


def check_first_mounts(
    call: Call, stack: str, files: ComposeFiles | None, spec: AppSpec | None, settings: StackSettings
) -> None:
    """Raise Conflict if the deploy that creates web from `spec` would hide an access rule behind existing files."""
    if spec is None or "web" not in settings.services or stack in call.state.previews:
        return
    if (rules := _read_digests(files).access_rules) and find_row_by_name(call.state, "apps", stack, "web") is None:
        spec, _ = apply_patch(spec, settings.services["web"].patch)
        folders = _list_unfilled_folders(call.state, stack, spec)
        _refuse_unchecked_rules(call, stack, spec, rules, folders, is_deployed=False)


async def check_added_mounts(call: Call, stack: str, spec: AppSpec | None) -> None:
    """Raise Conflict if a change of settings that gives web `spec` would hide an access rule behind existing files."""
    web = find_row_by_name(call.state, "apps", stack, "web")
    if spec is None or web is None or not keeps_site_files(call.state, stack):
        return
    volumes = {(strip_namespace(each.name), each.mount_path, each.sub_path) for each in web.spec.volumes}
    added = replace(
        spec,
        volumes=[
            each for each in spec.volumes if (strip_namespace(each.name), each.mount_path, each.sub_path) not in volumes
        ],
        binds=[each for each in spec.binds if each not in web.spec.binds],
    )
    if folders := _list_unfilled_folders(call.state, stack, added):
        rules = _read_digests(await load_files(call, stack)).access_rules
        _refuse_unchecked_rules(call, stack, spec, rules, folders, is_deployed=True)


def _list_unfilled_folders(state: State, stack: str, spec: AppSpec) -> list[str]:
    """Return the paths of the site's mounts that do not start with a copy of the files that they hide."""
    paths = [each.mount_path for each in spec.binds]
    paths += (each.mount_path for each in spec.volumes if not _starts_with_copy(state, stack, each))
    return [path for path in map(normalize_path, paths) if is_within(path, "/app")]


def _starts_with_copy(state: State, stack: str, mount: VolumeMount) -> bool:
    if mount.no_copy or mount.sub_path is not None:
        return False
    if (volume := find_row_by_name(state, "volumes", stack, strip_namespace(mount.name))) is None:
        return True
    if volume.type != "local" or volume.node_id is None:
        return volume.type in ("local", "ephemeral")
    copy = find_live_copy(state, volume.name, volume.node_id)
    return copy is not None and copy.status == "new"


def _refuse_unchecked_rules(
    call: Call, stack: str, spec: AppSpec, rules: Mapping[str, str], folders: Collection[str], *, is_deployed: bool
) -> None:
    """Raise Conflict unless each of the `rules` in `folders` is mounted as a file of its own."""
    hidden = [path for path in sorted(rules) if any(is_within(f"/app/{path}", each) for each in folders)]
    files, digests = list_file_mount_paths(spec), dict(_list_secret_digests(call, stack, spec, hidden))
    missing = [path for path in hidden if f"/app/{path}" not in files]
    if outdated := {path: True for path, digest in digests.items() if digest != rules[path]}:
        raise Conflict(_describe_outdated_rules(stack, spec, outdated))
    if not missing:
        return
    secrets = dict(suggest_names(call.state, "secrets", stack, missing))
    commands = ", ".join(
        f"`hivemind secret create {name} {shlex.quote(f'./{path}')} --keep-newline -n {stack}`"
        for name, path in secrets.items()
    )
    flags = shlex.join(word for name, path in secrets.items() for word in ("--secret", f"{name}:/app/{path}"))
    mount = (
        f"repeat this change with `{flags}`"
        if is_deployed
        else f"run `hivemind set web -n {stack} {flags}`, and deploy again"
    )
    empty = [path for path in missing if rules[path] == compute_file_digest(b"")]
    fill = f"add a comment to {_join_paths(empty)}, because a secret cannot be empty, and " if empty else ""
    raise Conflict(
        f"a mount with files of its own would hide {_join_paths(missing)}, so older access rules or none might apply."
        f" To mount the project's rules over it, in the project's folder {fill}run {commands}; then {mount}. First add"
        " any rules that only the mount has to the project's"
    )


def _read_digests(files: ComposeFiles | None) -> FileDigests:
    try:
        return read_file_digests(files.file) if files is not None and is_php_site(files.file) else FileDigests()
    except ValueError as error:
        raise InvalidRequest(f"source.file: its file digests are invalid: {error}") from None


def _list_changed_code(old: FileDigests, new: FileDigests) -> Iterator[str]:
    for top in old.hidden_code.keys() & new.hidden_code.keys():
        yield from (path for path, _ in old.hidden_code[top].items() ^ new.hidden_code[top].items())


def _join_paths(paths: list[str]) -> str:
    names = sorted(set(paths))
    more = f" and {len(names) - _MAX_NAMED_FILES} more" if names[_MAX_NAMED_FILES:] else ""
    return ", ".join(names[:_MAX_NAMED_FILES]) + more


async def _list_outdated_files(call: Call, web: App, wanted: Mapping[str, str]) -> dict[str, bool]:
    """Return the files that some replica does not have with the `wanted` digest, and whether it has them at all.

    Raises Conflict if that cannot be checked.
    """
    # The deploy mounts a secret's newest version, even if the rollout of that version has not finished.
    of_secrets = dict(_list_secret_digests(call, web.spec.namespace, web.spec, wanted))
    outdated = {path: True for path, digest in of_secrets.items() if digest != wanted[path]}
    if not (wanted := {path: digest for path, digest in wanted.items() if path not in of_secrets}):
        return outdated
    problem = "web has no container"
    try:
        with trio.fail_after(_READ_TIMEOUT_S):
            if tasks := list_replicas_with_containers(call.state, web):
                for task in tasks:
                    for path, digest in wanted.items():
                        if (found := await _read_digest(call, task, f"/app/{path}")) != digest:
                            outdated[path] = found is not None
                return outdated
    except (GatewayError, tarfile.TarError, trio.TooSlowError) as error:
        problem = str(error) or "its node does not respond"
    raise Conflict(
        f"a volume or secret hides the changed access rules in {_join_paths(list(wanted))}, and the site's own files"
        f" could not be compared with them: {problem}. Try again when web runs, or first deploy without that change"
    )


def _list_secret_digests(call: Call, stack: str, spec: AppSpec, paths: Collection[str]) -> Iterator[tuple[str, str]]:
    """Yield those `paths` at which a secret is mounted, with the digest of its value. Raises Unavailable."""
    for mount in (each for each in spec.secrets if each.env is None):
        path = normalize_path(mount.path("secret")).removeprefix("/app/")
        row = find_row_by_name(call.state, "secrets", stack, strip_namespace(mount.name))
        if path in paths and row is not None:
            with translate_secret_unavailable():
                value = call.deps.secret_values.open(call.state, row.name, mount.unpinned.version or row.version)
            yield path, compute_file_digest(value)


async def _read_digest(call: Call, task: Task, path: str) -> str | None:
    """Return the digest of a container's file, None if it is missing, or "" if it is too large or no regular file."""
    archive = bytearray()
    try:
        async with call.deps.containers.read_files(task, path) as chunks:
            async for chunk in chunks:
                archive += chunk
                if len(archive) > _MAX_ARCHIVE_BYTES:
                    return ""
    except FileMissing:
        return None
    with tarfile.open(fileobj=io.BytesIO(archive), mode="r:") as opened:
        member = opened.next()
        file = opened.extractfile(member) if member is not None and member.isfile() else None
        return "" if file is None else compute_file_digest(file.read(_MAX_ARCHIVE_BYTES))


def _format_unpinning_flag(kind: DataKind, mount: DataMount) -> str:
    """Return the flag of `hivemind set` that mounts the newest version, and keeps the mount's other options."""
    mount = replace(mount.unpinned, name=strip_namespace(mount.name), version=None)
    if mount == DataMount(name=mount.name, target=mount.target):
        return shlex.join([f"--{kind}", f"{mount.name}:{mount.path(kind)}"])
    return shlex.join(["--field", f"{kind}s={json.dumps([msgspec.to_builtins(mount)])}"])


def _describe_outdated_rules(stack: str, spec: AppSpec, outdated: Mapping[str, bool]) -> str:
    commands, unpinning = [], []
    kinds: dict[DataKind, list[DataMount]] = {"secret": spec.secrets, "config": spec.configs}
    files = {
        normalize_path(each.path(kind)): (kind, each)
        for kind, mounts in kinds.items()
        for each in mounts
        if each.env is None
    }
    for path, exists in sorted(outdated.items())[:_MAX_NAMED_FILES]:
        target, local = f"/app/{path}", shlex.quote(f"./{path}")
        if target in files:
            kind, mount = files[target]
            name = strip_namespace(mount.name)
            if kind == "secret":
                commands.append(f"`hivemind secret update {name} {local} --keep-newline -n {stack}`")
            else:
                commands.append(f"`hivemind config-file update {name} {local} -n {stack}`")
            if mount.has_fixed_version:
                unpinning.append(_format_unpinning_flag(kind, mount))
        else:
            if not exists:
                commands.append(f"`hivemind exec web -n {stack} -- mkdir -p {shlex.quote(posixpath.dirname(target))}`")
            commands.append(f"`hivemind cp {local} {shlex.quote(f'web:{target}')} -n {stack}`")
    if unpinning:
        commands.append(f"`hivemind set web -n {stack} {' '.join(unpinning)}`")
    effect = ", which ends the use of a fixed version" if unpinning else ""
    replaces = ". That replaces the site's own files, so first add any rules that only they have to the project's"
    return (
        f"a volume or secret hides {_join_paths(list(outdated))}, so the changed access rules would have no effect. In"
        f" the project's folder, run {', '.join(commands)}{effect}; then deploy again"
        f"{replaces * any(outdated.values())}"
    )
