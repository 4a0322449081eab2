"""Tracks which versions of secrets and config files hold the contents of a stack's files.

This avoids rewriting contents that the services already have after a rollback.
"""

import base64
from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from api.deploy_engine.model.desired_state import ComposeContent, DesiredObjects
from api.deploy_engine.plan.changes import PlannedChange, to_request_spec
from api.deploy_engine.plan.spec_equivalence import GENERATED, ReadSecret
from consensus.model.mounts import DataMount
from consensus.model.namespace import strip_namespace
from consensus.model.secret_and_config_versions import SecretOrConfigMetadata, make_version_row_key
from consensus.queries.apps.secret_and_config_usage import (
    FIELDS,
    list_secret_or_config_mounts,
    list_users,
    transform_secret_and_config_mounts,
)
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.store.state import State

Versions = dict[tuple[str, str], int]
"""Version numbers, keyed by table and unqualified name."""
_KINDS = {"secrets": "secret", "config_files": "config-file"}


def find_pinned_versions(state: State, stack: str, wanted: DesiredObjects, read: ReadSecret) -> Versions:
    """Return the older versions that a rollback has pinned the services to, if they have the desired contents.

    Writing the same content again would replace every container that mounts it, although the content that the container
    sees stays the same.
    """
    held = {}
    for table, name, content in _list_secret_and_config_contents(wanted):
        row = find_row_by_name(state, table, stack, name)
        if row is None or any(
            each.name == name for job in wanted.jobs.values() for each in list_secret_or_config_mounts(job, table)
        ):
            continue
        if not (version := _find_pinned_version(state, table, row, wanted)):
            continue
        value = (
            read(name, version)
            if table == "secrets"
            else state.config_versions[make_version_row_key(row.name, version)].content
        )
        if value is not None and _matches_content(value, content):
            held[table, name] = version
    return held


def keep_pinned_versions(state: State, stack: str, wanted: DesiredObjects, held: Versions) -> DesiredObjects:
    """Return `wanted` with its mounts pinned to the `held` versions, and without writing those contents again.

    The next new version replaces such a pin.
    """

    def hold(table: str, mount: DataMount) -> DataMount:
        if (version := held.get((table, mount.name))) is None or mount.has_fixed_version:
            return mount
        return replace(
            mount, version=version, skipped=find_row_by_name(state, table, stack, mount.name).version, pinned=0
        )

    contents = {
        field: {name: each for name, each in getattr(wanted, field).items() if (table, name) not in held}
        for table, field in FIELDS.items()
    }
    return replace(
        wanted,
        apps={name: transform_secret_and_config_mounts(spec, hold) for name, spec in wanted.apps.items()},
        **contents,
    )


def record_content_versions(
    state: State, stack: str, wanted: DesiredObjects, planned: Sequence[PlannedChange], held: Versions
) -> DesiredObjects:
    """Return `wanted` with the versions of its secrets and configs added to its `rendering` record.

    These are the versions that they will have after the deploy.

    The stack's status uses these versions to detect when a user has added another version.
    """
    if (rendering := wanted.rendering) is None:
        return wanted
    written, versions = {(each.kind, each.name) for each in planned if each.operation}, dict(held)
    for table, name, _ in _list_secret_and_config_contents(wanted):
        row = find_row_by_name(state, table, stack, name)
        versions[table, name] = (0 if row is None else row.version) + ((_KINDS[table], name) in written)
    source = rendering.source
    for table, field in FIELDS.items():
        # An add-on database's password does not come from the files.
        specs = (*source.apps.values(), *source.jobs.values())
        own = {mount.name for spec in specs for mount in list_secret_or_config_mounts(spec, table)}
        found = {name: versions[table, name] for name in sorted(own) if (table, name) in versions}
        source = replace(source, **{field: getattr(source, field) | found})
    return replace(wanted, rendering=replace(rendering, source=source))


def _list_secret_and_config_contents(wanted: DesiredObjects) -> Iterator[tuple[str, str, ComposeContent]]:
    for table, field in FIELDS.items():
        yield from (
            (table, name, each) for name, each in getattr(wanted, field).items() if not name.startswith(GENERATED)
        )


def _find_pinned_version(state: State, table: str, row: SecretOrConfigMetadata, wanted: DesiredObjects) -> int:
    """Return the single older version that the services are pinned to, or 0.

    Also return 0 if an app or job outside this deploy would keep using the newest version.
    """
    versions = set()
    for key in list_users(state, table, row.name):
        if (app := state.apps.get(key)) is None:
            return 0
        mounts = (
            each
            for each in list_secret_or_config_mounts(to_request_spec(state, app.spec), table)
            if each.name == strip_namespace(row.name)
        )
        for mount in (each for each in mounts if not each.has_fixed_version):
            if mount.skipped:
                versions.add(mount.used_version)
            elif strip_namespace(key) not in wanted.apps:
                return 0
    return versions.pop() if len(versions) == 1 else 0


def _matches_content(value: bytes, content: ComposeContent) -> bool:
    text = base64.b64encode(value).decode() if content.encoding == "base64" else value.decode(errors="surrogateescape")
    return text == content.content
