"""Checks a PHP site's deploy for changes of files that a volume or secret hides, and that would have no effect.

A changed access rule is refused until the running site has the same file. Other code gets a warning.
"""

from __future__ import annotations

import io
import posixpath
import shlex
import tarfile
from collections.abc import Collection, Iterator, Mapping

import trio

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
from consensus.model.app import App
from consensus.model.database_data_paths import is_within
from consensus.model.mounts import normalize_path
from consensus.model.namespace import strip_namespace
from consensus.model.task import Task
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.queries.volumes.data_transfers import list_mounted_paths, list_replicas_with_containers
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
        raise Conflict(_describe_outdated_rules(web, outdated))
    ignored = [*_list_changed_code(old, new), *filter(is_hidden, old.access_rules.keys() - new.access_rules.keys())]
    advice = "make the same changes in the running site, with `hivemind cp`, `exec` or `secret update`"
    return [f"a volume or secret hides the changes of {_join_paths(ignored)}; {advice}"] if ignored else []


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
    of_secrets = dict(_list_secret_digests(call, web, wanted))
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


def _list_secret_digests(call: Call, web: App, paths: Collection[str]) -> Iterator[tuple[str, str]]:
    """Yield those `paths` at which a secret is mounted, with the digest of its value. Raises Unavailable."""
    for mount in (each for each in web.spec.secrets if each.env is None):
        path = normalize_path(mount.path("secret")).removeprefix("/app/")
        if path in paths and (row := call.state.secrets.get(mount.name)) is not None:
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


def _describe_outdated_rules(web: App, outdated: Mapping[str, bool]) -> str:
    stack, commands = web.spec.namespace, []
    secrets = {normalize_path(each.path("secret")): each.name for each in web.spec.secrets if each.env is None}
    configs = {normalize_path(each.path("config")): each.name for each in web.spec.configs if each.env is None}
    for path, exists in sorted(outdated.items())[:_MAX_NAMED_FILES]:
        target, local = f"/app/{path}", shlex.quote(f"./{path}")
        if target in secrets:
            commands.append(f"secret update {strip_namespace(secrets[target])} {local} --keep-newline -n {stack}")
        elif target in configs:
            commands.append(f"config-file update {strip_namespace(configs[target])} {local} -n {stack}")
        else:
            if not exists:
                commands.append(f"exec web -n {stack} -- mkdir -p {shlex.quote(posixpath.dirname(target))}")
            commands.append(f"cp {local} {shlex.quote(f'web:{target}')} -n {stack}")
    replaces = ". That replaces the site's own files, so first add any rules that only they have to the project's"
    return (
        f"a volume or secret hides {_join_paths(list(outdated))}, so the changed access rules would have no effect. In"
        f" the project's folder, run {', '.join(f'`hivemind {each}`' for each in commands)}; then deploy again"
        f"{replaces * any(outdated.values())}"
    )
