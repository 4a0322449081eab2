"""Stores and loads the compose files that a stack was deployed from.

The files may contain passwords, so they are stored as a secret in the stack's namespace.
"""

import base64
from collections.abc import Collection, Mapping
from compression import zstd

import msgspec
import trio
from msgspec.structs import replace

from api.deploy_engine.model.secret_substitution import make_secret_variable_mount, map_secret_references
from api.deploy_engine.settings.secret_rows import find_secret
from api.deploy_engine.settings.store import translate_secret_unavailable
from api.dispatch.batch import DeployMetadataWrite, Operation
from api.dispatch.call import Call
from api.formats import bounded_zstd
from api.formats.compose.files import ComposeFiles
from api.formats.compose.loader.built_images import GENERATED_MARKER
from api.http.errors import Unavailable
from api.specs.secret_comparison import secret_has_value
from api.specs.stored_input_guard import limit_to_author_permissions
from api.views.stack import LABEL, find_stack_files_secret
from consensus.authorization.access import Access, RequiredPermission
from consensus.log.feature_levels import PROJECT_MOUNTS
from consensus.model.namespace import strip_namespace
from consensus.model.ownership import AuthorRights
from consensus.model.secret import SecretUnavailable
from consensus.model.secret_and_config_versions import MAX_BYTES
from consensus.model.stack_rendering import StoredSource
from consensus.queries.security.version_authors import find_author_permission_level
from consensus.queries.stacks.owned_objects import EXTERNAL_LABEL, format_external_label_entry, list_deploy_created_keys

SECRET_NAME = LABEL
"""The name of the secret that holds the files."""
_RESOURCE_TYPE_NAMES = {"volumes": "volume", "secrets": "secret", "config_files": "config file"}


class FilesWithDecryptedValues(ComposeFiles, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Compose files stored together with the decrypted values that they refer to.

    Both are in the same version of the secret, so they roll back together.

    Attributes:
        decrypted: the values, keyed by variable name. They must never appear in an API response.
    """

    decrypted: dict[str, str] = msgspec.field(default_factory=dict)


async def load_files(call: Call, stack: str, version: int = 0) -> ComposeFiles | None:
    """Return the files of the last deploy, or an earlier `version`, or None if no files were stored.

    Raises Unavailable if this node cannot decrypt them.
    """
    files = await _load_stored_files(call, stack, version)
    if files is None:
        return None
    environment = {
        name: _replace_secret_with_reference(call, stack, name, text) for name, text in files.environment.items()
    }
    return replace(_omit_decrypted_values(files), environment=environment)


def omit_stack_variables(files: ComposeFiles, source: StoredSource) -> ComposeFiles:
    """Return the files of `source` without the stack variables, which git deploys by version 0.7.0 stored with them."""
    if not source.commit:
        return files
    own = {name: text for name, text in files.environment.items() if name not in source.variables}
    return replace(files, environment=own)


def _replace_secret_with_reference(call: Call, stack: str, name: str, text: str) -> str:
    """Return a reference in place of `text` if the services received this variable as a secret.

    Git deploys by version 0.7.0 stored such values with the files, and the stack's variables may no longer include
    them.
    """
    for reference in map_secret_references([(name, text)]):
        if (row := find_secret(call.state, stack, make_secret_variable_mount(reference).name)) is not None:
            with translate_secret_unavailable():
                values = [call.deps.secret_values.open(call.state, row.name, version) for version in row.versions]
            return f"$({reference})" if text.encode() in values else text
    return text


async def load_decrypted_values(call: Call, stack: str) -> dict[str, str]:
    """Return the decrypted values that the files of the last deploy refer to. Raises Unavailable."""
    files = await _load_stored_files(call, stack, 0)
    if not isinstance(files, FilesWithDecryptedValues):
        return {}
    limit_to_author_permissions(call, find_stack_files_secret(call.state, stack), stack)
    return files.decrypted


def _omit_decrypted_values(files: ComposeFiles) -> ComposeFiles:
    return ComposeFiles(**{name: getattr(files, name) for name in ComposeFiles.__struct_fields__})


async def _load_stored_files(call: Call, stack: str, version: int) -> ComposeFiles | None:
    row = find_stack_files_secret(call.state, stack)
    if row is None:
        return None
    try:
        value = call.deps.secret_values.open(call.state, row.name, version or row.version)
    except SecretUnavailable as error:
        raise Unavailable(str(error)) from None
    return await trio.to_thread.run_sync(decompress_files, value)


class FileStoragePlan(msgspec.Struct, frozen=True):
    """The planned API requests that store a stack's files, keyed by display name.

    `has_files` says whether the files will be stored once the operations have run.
    """

    operations: Mapping[str, Operation]
    warnings: list[str]
    has_files: bool


async def plan_file_storage(
    call: Call,
    stack: str,
    files: ComposeFiles | None,
    *,
    external: Collection[str] = (),
    rights: AuthorRights | None = None,
) -> FileStoragePlan:
    """Plan to store `files`, or to delete the files of an earlier deploy if `files` is None.

    `external` lists the objects that the files declare external, in the format of `format_external_label_entry`.
    `rights` are the author's permissions to record with the files; see `DeployMetadataWrite`.
    """
    declared = {
        entry: f"{noun} {strip_namespace(key)}"
        for table, noun in (_RESOURCE_TYPE_NAMES.items() if external else ())
        for key in list_deploy_created_keys(call.state, table, stack)
        if (entry := format_external_label_entry(table, key)) in external
    }
    given_up = " ".join(declared)
    before, path = find_stack_files_secret(call.state, stack), f"/security/secrets/{SECRET_NAME}?namespace={stack}"
    if files is not None and call.state.feature_level < PROJECT_MOUNTS:
        # Older nodes cannot decode file permissions or empty directories.
        plain = {name: replace(file, access=None) for name, file in files.files.items() if not name.endswith("/")}
        files = replace(files, files=plain)
    data = b"" if files is None else await trio.to_thread.run_sync(_compress_files, files)
    problem = ""
    if len(data) > MAX_BYTES:
        problem, data = f"compressed, they exceed {MAX_BYTES // 1024} KiB", b""
    others = {} if before is None else {key: text for key, text in before.labels.items() if key != EXTERNAL_LABEL}
    labels = {**others, LABEL: stack, **({EXTERNAL_LABEL: given_up} if given_up else {})}
    content = {"value": base64.b64encode(data).decode(), "encoding": "base64", "labels": labels}
    if before is None:
        new = {"name": SECRET_NAME, "namespace": stack, "description": "The stack's compose file"}
        verb, operation = "create", DeployMetadataWrite("POST", "/security/secrets/create", content | new, rights)
    elif data:
        verb, operation = "update", DeployMetadataWrite("PUT", path, content, rights)
    else:
        verb, operation = "delete", DeployMetadataWrite("DELETE", path)
    needed = bool(data) if before is None else labels != before.labels or not secret_has_value(call, before, data)
    if needed and not call.identity.get_allowed_namespaces(
        need := RequiredPermission(Access.OPERATE, f"secrets:{verb}")
    ).holds(stack):
        problem, needed = f"you lack the permission {need.permission}", False
    warnings = [f"the files are not kept for later changes: {problem}"] if files is not None and problem else []
    if problem or not data:
        warnings += [
            f"{name}: the stack created it, so `stack rm --volumes` deletes it in spite of `external`"
            for name in declared.values()
        ]
    return FileStoragePlan(
        {f"secret {SECRET_NAME}": operation} if needed else {}, warnings, has_files=bool(data) and not problem
    )


async def plan_restore_files(
    call: Call, stack: str, version: int, *, keep_secrets: bool = False
) -> Mapping[str, Operation]:
    """Return the API requests that restore this version of the files, keyed by display name.

    With `keep_secrets`, the files get the current decrypted values. Returns {} if the version no longer exists.
    """
    row = find_stack_files_secret(call.state, stack)
    if row is None or version not in row.versions:
        return {}
    files = await _load_stored_files(call, stack, version)
    external = row.labels.get(EXTERNAL_LABEL, "").split()
    rights: AuthorRights | None = find_author_permission_level(call.state, row, version)
    if keep_secrets and isinstance(files, FilesWithDecryptedValues):
        current = await load_decrypted_values(call, stack)
        kept = {name: current.get(name, value) for name, value in files.decrypted.items()}
        if kept != files.decrypted:
            # The new version has two authors, and is stored with the lower of their permissions.
            limit_to_author_permissions(call, row, stack, version)
            files, rights = replace(files, decrypted=kept), None
    return (await plan_file_storage(call, stack, files, external=external, rights=rights)).operations


def is_generated_compose_file(value: bytes) -> bool:
    """Return whether the stored files in `value` are a compose file that was generated for a build. Blocks."""
    return decompress_files(value).file.startswith(GENERATED_MARKER)


def _compress_files(files: ComposeFiles) -> bytes:
    return zstd.compress(msgspec.msgpack.encode(files))


def decompress_files(value: bytes) -> ComposeFiles:
    """Return the files in the value of a stack's secret. Blocks."""
    files = msgspec.msgpack.decode(bounded_zstd.decompress(value), type=FilesWithDecryptedValues)
    return files if files.decrypted else _omit_decrypted_values(files)
