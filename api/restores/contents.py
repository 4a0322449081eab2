"""Collects everything in a namespace for a recovery point (a stack backup), including its decrypted secrets."""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Protocol

from msgspec.structs import replace
from nacl.exceptions import CryptoError

from api.deps import CertificateUploads, SecretCipher
from api.restores.objects import collect_namespace_objects, map_namespace_rows
from api.restores.saved_deploy_state import add_deploy_state, find_stable_objects
from consensus.model.app_spec import STACK_LABEL
from consensus.model.certificate import CertificateUnavailable
from consensus.model.secret import Secret, SecretUnavailable
from consensus.model.secret_and_config_versions import SecretOrConfigMetadata, make_version_row_key
from consensus.model.stack_backup_contents import SavedData, SavedVersion, StackContents
from consensus.model.stack_checkpoint import ReplacedObjects
from consensus.model.stack_settings import SETTINGS_SECRET
from consensus.queries.apps.secret_and_config_usage import list_secret_or_config_mounts
from consensus.queries.security.version_authors import find_author_permission_level
from consensus.store.state import State
lazy from api.restores.settings import add_legacy_git_variables


class DecryptionDeps(Protocol):
    """The subset of `Deps` that is needed for decryption."""

    @property
    def secret_values(self) -> SecretCipher: ...

    @property
    def certificates(self) -> CertificateUploads: ...

    @property
    def unseal(self) -> Callable[[bytes], bytes]: ...


def collect_namespace_contents(
    keys: DecryptionDeps,
    state: State,
    namespace: str,
    objects: ReplacedObjects | None = None,
    *,
    is_strict: bool = True,
) -> StackContents:
    """Return a namespace's contents. If given, `objects` are saved instead of the live apps and jobs.

    Raises:
        SecretUnavailable: this node cannot decrypt a value. If `is_strict` is false, the value is listed in `omitted`
            instead.
    """
    objects = objects or find_stable_objects(state, namespace)
    contents = add_deploy_state(state, collect_namespace_objects(state, namespace, objects), objects)
    omitted = list(contents.omitted)
    records = {STACK_LABEL: objects.files_version, SETTINGS_SECRET: objects.settings_version} if objects else {}

    def save_all[R, T](noun: str, rows: Mapping[str, R], save: Callable[[str, R], T]) -> dict[str, T]:
        saved = {}
        for name, row in rows.items():
            try:
                saved[name] = save(name, row)
            except (SecretUnavailable, CertificateUnavailable, CryptoError) as error:
                if is_strict:
                    raise SecretUnavailable(f"{noun} {name} cannot be decrypted: {error}") from error
                omitted.append(f"{noun} {name}")
        return saved

    def save_data(table: str, name: str, row: SecretOrConfigMetadata) -> SavedData:
        mounts = (mount for spec in contents.workloads for mount in list_secret_or_config_mounts(spec, table))
        used = {mount.used_version for mount in mounts if mount.name == name}
        deployed = records.get(name, 0) if table == "secrets" else 0
        newest = deployed if deployed in row.versions else row.version
        return _export_secret_or_config(keys, state, row, [*sorted(used.intersection(row.versions) - {newest}), newest])

    rows = partial(map_namespace_rows, state, namespace=namespace)
    secrets = rows("secrets")
    if records.get(SETTINGS_SECRET) == 0:
        # That deploy predates the stack's first settings.
        secrets.pop(SETTINGS_SECRET, None)
    uploaded = {name: row for name, row in rows("certificates").items() if row.source == "uploaded"}
    issued = {name: row.issued for name, row in uploaded.items() if row.issued}
    options = {name: row.mount_options_sealed for name, row in rows("volumes").items() if row.mount_options_sealed}
    contents = replace(
        contents,
        secrets=save_all("secret", secrets, partial(save_data, "secrets")),
        configs=save_all("config file", rows("config_files"), partial(save_data, "config_files")),
        certificates=save_all("certificate", issued, lambda _, each: keys.certificates.open(state, each)),
        certificate_releases={name: row.release for name, row in uploaded.items() if row.release is not None},
        mount_options=save_all("the password of volume", options, lambda _, each: keys.unseal(each).decode()),
        omitted=tuple(omitted),
    )
    return add_legacy_git_variables(state, keys.secret_values.open, contents, records.get(SETTINGS_SECRET))


def read_plaintext_version(keys: DecryptionDeps, state: State, row: SecretOrConfigMetadata, number: int) -> bytes:
    """Return the plaintext of one version of a secret or config file. Raises SecretUnavailable."""
    if isinstance(row, Secret):
        return keys.secret_values.open(state, row.name, number)
    return state.config_versions[make_version_row_key(row.name, number)].content


def _export_secret_or_config(
    keys: DecryptionDeps, state: State, row: SecretOrConfigMetadata, numbers: list[int]
) -> SavedData:
    versions = (
        SavedVersion(n, read_plaintext_version(keys, state, row, n), find_author_permission_level(state, row, n))
        for n in numbers
    )
    saved = SavedData(versions=tuple(versions), description=row.description, labels=row.labels)
    return replace(saved, type=row.type, host=row.host, username=row.username) if isinstance(row, Secret) else saved
