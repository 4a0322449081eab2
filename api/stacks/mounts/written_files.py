"""Keeps a deploy from silently replacing a writable config file that containers have written to.

A new version of the same file only gets a warning, because many entrypoints rewrite their configuration at each start.
"""

import base64
import hashlib
import posixpath
import shlex
from collections.abc import Iterator, Mapping, Sequence

import trio
from msgspec import Struct
from msgspec.structs import replace

from api.containers.fan_out import call_service_on_nodes
from api.deploy_engine.model.desired_state import DesiredObjects
from api.dispatch.call import Call
from api.formats.compose.mounts.facts import ProjectMount
from api.http.errors import DecisionNeeded
from api.interfaces.next_step import FOLLOW_THE_STEPS, NextStep
from api.stacks.mounts.container_paths import ContainerPath, make_container_path, map_spec_mounts
from api.stacks.mounts.review import create_home
from api.views import mount_steps as steps
from api.views.stack import LABEL
from consensus.model.mount_source import find_relative_path, join_sub_paths, list_parents, spell_path_source
from consensus.model.mounts import DataMount, normalize_path
from consensus.model.namespace import strip_namespace
from consensus.model.secret_and_config_versions import make_version_row_key
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.queries.mount_sources.source_homes import map_homes
from consensus.queries.volumes.copy_records import is_member
from consensus.store.state import State
from consensus.store.tables import list_rows_by_label
from runtime.data_mounts.written_files import FIND_WRITTEN_COPIES, CopyQuery

_LOOKUP_TIMEOUT_S = 5.0
_MAX_NAMED_COPIES = 3


class _ReplacedFile(Struct, frozen=True, kw_only=True):
    """A writable config file whose copies the containers will no longer see.

    Attributes:
        mount: the bind mount that will provide the path, if there is one.
        new_digest: the digest of the config that replaces the file, or "" if something else does.
    """

    service: str
    query: CopyQuery
    mount: ProjectMount | None
    new_digest: str
    is_same_source: bool


async def check_written_files(
    call: Call, stack: str, wanted: DesiredObjects, mounts: Sequence[ProjectMount], *, is_exempt: bool
) -> list[str]:
    """Return warnings about the writes that a deploy leaves behind. Raises DecisionNeeded, unless it `is_exempt`."""
    state, warnings = call.state, []
    files = await trio.to_thread.run_sync(lambda: list(_list_replaced_files(state, stack, wanted, mounts)))
    deadline_s = trio.current_time() + _LOOKUP_TIMEOUT_S
    for file in files:
        place = f"{file.service}: {file.query.path}"
        copies, is_complete = await _find_copies(call, file, deadline_s)
        kept = ", ".join(copies[:_MAX_NAMED_COPIES]) + (", …" if copies[_MAX_NAMED_COPIES:] else "")
        if copies and not (is_exempt or file.is_same_source or _is_chosen(state, stack, file.mount)):
            raise _make_refusal(f"{place} has been written to ({kept})", list(_list_steps(state, stack, file)))
        if copies:
            warnings.append(f"{place} is replaced. What containers have written to it stays in {kept}")
        if not is_complete:
            warnings.append(
                f"{place} is replaced, and not every node could be asked whether containers have written to it. Such"
                " writes stay in written-files in the node's data directory"
            )
    return warnings


def _list_replaced_files(
    state: State, stack: str, wanted: DesiredObjects, mounts: Sequence[ProjectMount]
) -> Iterator[_ReplacedFile]:
    rows = (row for table in ("apps", "jobs") for row in list_rows_by_label(state, table, stack, LABEL, stack))
    if not (writers := [row for row in rows if row.spec.has_kept_files]):
        return
    before, after = map_spec_mounts((row.spec for row in writers), {}), map_spec_mounts(wanted.workloads, {})
    binds = {make_container_path(each.service, each.target): each for each in mounts}
    configs = {
        make_container_path(strip_namespace(container.name), each.path("config")): each
        for spec in wanted.workloads
        for _, container in spec.containers
        for each in container.configs
        if each.env is None
    }
    for row, is_side, container in ((each, *pair) for each in writers for pair in each.spec.containers):
        for old in (each for each in container.configs if each.keeps_writes and each.env is None):
            service, path = key = make_container_path(strip_namespace(container.name), old.path("config"))
            outer = next(((service, top) for top, _ in list_parents(path) if (service, top) in after), None)
            version = state.config_versions.get(make_version_row_key(old.name, old.used_version))
            # The file's mount was only removed if nothing, or what was there before, provides its path.
            if version is None or outer is None or (outer != key and before.get(outer) == after[outer]):
                continue
            new, digest = configs.get(key), hashlib.sha256(version.content).hexdigest()
            new_digest = "" if new is None else _digest_config(state, stack, wanted, new)
            if new is not None and new.keeps_writes and new_digest == digest:
                continue
            yield _ReplacedFile(
                service=service,
                query=CopyQuery(
                    app=row.name, container=container.name if is_side else "", path=old.path("config"), digest=digest
                ),
                mount=_find_bind_mount(binds, key, outer),
                new_digest=new_digest,
                is_same_source=new is not None and strip_namespace(new.name) == strip_namespace(old.name),
            )


def _find_bind_mount(
    binds: Mapping[ContainerPath, ProjectMount], file: ContainerPath, outer: ContainerPath
) -> ProjectMount | None:
    """Return the bind mount at `outer`. Each file of a read-only folder is a config, so look above those, too."""
    paths = ((file[0], top) for top, _ in list_parents(file[1]))
    found = next((binds[each] for each in paths if each in binds), None)
    return binds.get(outer) or (found if outer == file and found and found.read_only and not found.home else None)


def _digest_config(state: State, stack: str, wanted: DesiredObjects, mount: DataMount) -> str:
    """Return the digest of the config that a deploy mounts, or "" if it is unknown."""
    name = strip_namespace(mount.name)
    if (given := wanted.configs.get(name)) is not None and given.content is not None:
        try:
            data = base64.b64decode(given.content) if given.encoding == "base64" else given.content.encode()
        except ValueError:
            return ""  # The deploy reports this.
        return hashlib.sha256(data).hexdigest()
    row = find_row_by_name(state, "config_files", stack, name)
    stored = row and state.config_versions.get(make_version_row_key(row.name, mount.version or row.version))
    return hashlib.sha256(stored.content).hexdigest() if stored else ""


async def _find_copies(call: Call, file: _ReplacedFile, deadline_s: float) -> tuple[list[str], bool]:
    """Describe the written copies that differ from the new file, and return whether all nodes have responded."""
    state = call.state
    slots = {(task.node_id, task.slot) for task in state.list_app_tasks(file.query.app) if task.wanted and task.node_id}
    copies: list[str] = []
    silent = {node_id for node_id, _ in slots} or {
        each.id for each in state.nodes.values() if is_member(state, each.id)
    }

    async def ask(node_id: str) -> None:
        found, problems = await call_service_on_nodes(state, call.deps.nodes, node_id, FIND_WRITTEN_COPIES, file.query)
        copies.extend(
            f"{each.file} in the data directory of node {node_id}"
            for each in found.get(node_id, ())
            if each.digest != file.new_digest and (not slots or (node_id, each.slot) in slots)
        )
        if not problems:
            silent.remove(node_id)

    with trio.move_on_at(deadline_s):
        async with trio.open_nursery() as nursery:
            for node_id in sorted(silent & state.nodes.keys()):
                nursery.start_soon(ask, node_id)
    return sorted(copies), not silent


def _is_chosen(state: State, stack: str, mount: ProjectMount | None) -> bool:
    """Return whether a user has bound the mount's source to its home since the last deploy."""
    if mount is None or mount.home is None:
        return False
    volume = map_homes(state, stack).get(mount.home.volume)
    return volume is not None and any(each.path == mount.source and each.is_chosen for each in volume.sources or ())


def _list_steps(state: State, stack: str, file: _ReplacedFile) -> Iterator[NextStep]:
    mount, path = file.mount, file.query.path
    if mount is not None and mount.home is not None and not (mount.home.host_path or mount.home.on_all_nodes):
        proceed = replace(create_home(stack, mount.source, mount.home), text=f"Accept the files of {mount.source}.")
    else:
        proceed = steps.ask_person(f"Deploy once with the former mount of {path} and `:ro`, and then change the mount.")
    if not any(task.wanted for task in state.list_app_tasks(file.query.app)) and file.query.app in state.apps:
        yield NextStep(action="start", text="Start the stack, to read the file.", command=("stack", "start", stack))
    if mount is not None and mount.source.startswith("."):
        inner = find_relative_path(normalize_path(path), normalize_path(mount.target)) or ""
        local = spell_path_source(join_sub_paths(mount.source, inner))
        text, loses = "In the project's folder, fetch the written file, and commit it if you deploy from git.", local
    else:
        local = f"./{posixpath.basename(path)}.written"
        text, loses = "Fetch the written file, and put it into the new source.", ""
    command = ("cp", f"{file.service}:{path}", local, "-n", stack)
    yield NextStep(action="choose_data", text=text, command=command, loses=loses and f"your version of {loses}")
    # The cluster sees for itself that a config has the written content.
    if not (file.new_digest and loses):
        yield proceed
    text = f"{proceed.text} This alone goes on without the writes, which stay on the node."
    yield replace(proceed, text=text, is_alternative=True)


def _make_refusal(problem: str, ways: Sequence[NextStep]) -> DecisionNeeded:
    lines = [f"{problem}, and the deploy would replace it with another file. Nothing was changed. {FOLLOW_THE_STEPS}"]
    for number, step in enumerate(ways, 1):
        command = f" Run `hivemind {shlex.join(step.command)}`" if step.command else ""
        lines.append(f"Step {number}: {step.text}{command}")
    return DecisionNeeded("\n".join(lines), ways)
