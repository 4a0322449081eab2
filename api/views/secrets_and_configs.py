"""API views of secrets, config files and their versions."""

from msgspec import Struct

from api.views.container import format_optional_time
from consensus.encoding.timestamp import format_utc
from consensus.model.address_validation import without_credentials
from consensus.model.config_file import ConfigFile, ConfigVersion
from consensus.model.namespace import strip_namespace
from consensus.model.secret import Secret, SecretVersion
from consensus.model.secret_and_config_versions import HELM_KIND, SecretOrConfigMetadata, make_version_row_key
from consensus.queries.apps import secret_and_config_usage
from consensus.store.state import State


class SecretItem(Struct, frozen=True, kw_only=True):
    """A secret. No operation returns its value.

    Attributes:
        version: the newest version.
        type: `registry` for credentials for the image registry `host`, and otherwise `text`.
        updated_at: when the description or the value last changed.
        last_accessed: when a container that uses the secret was last started.
    """

    id: str
    name: str
    namespace: str
    description: str
    labels: dict[str, str]
    type: str
    host: str | None
    username: str | None
    version: int
    created_at: str
    created_by: str
    updated_at: str
    updated_by: str
    last_accessed: str | None


class SecretDetail(SecretItem, frozen=True, kw_only=True):
    """A secret with its versions and the objects that use it.

    Attributes:
        versions: the stored versions, the newest last.
        used_by: the apps and jobs that use the secret, and others such as ``pipeline NAME``.
    """

    versions: list[int]
    used_by: list[str]


class ConfigFileItem(Struct, frozen=True, kw_only=True):
    """A config file.

    Attributes:
        version: the newest version.
        updated_at: when the description or the contents last changed.
    """

    id: str
    name: str
    namespace: str
    description: str
    labels: dict[str, str]
    version: int
    created_at: str
    created_by: str
    updated_at: str
    updated_by: str


class ConfigFileDetail(ConfigFileItem, frozen=True, kw_only=True):
    """A config file with its versions and the objects that use it.

    Attributes:
        versions: the stored versions, the newest last.
        used_by: the apps and jobs that use the config file.
    """

    versions: list[int]
    used_by: list[str]


class VersionItem(Struct, frozen=True, kw_only=True):
    """A version of a secret or a config file.

    Attributes:
        in_use: whether an app or a job uses this version, or can be rolled back to a revision that uses it.
    """

    version: int
    created_at: str
    created_by: str
    in_use: bool


def _collect_common_fields(row: SecretOrConfigMetadata) -> dict[str, object]:
    return {
        "id": strip_namespace(row.name),
        "name": strip_namespace(row.name),
        "namespace": row.namespace,
        "description": row.description,
        # Earlier versions stored Helm chart URLs with embedded credentials.
        "labels": {k: without_credentials(v) for k, v in row.labels.items()} if HELM_KIND in row.labels else row.labels,
        "version": row.version,
        "created_at": format_utc(row.created_at_s),
        "created_by": row.created_by,
        "updated_at": format_utc(row.updated_at_s),
        "updated_by": row.updated_by,
    }


def _collect_versions_and_consumers(state: State, table: str, row: SecretOrConfigMetadata) -> dict[str, object]:
    users = [strip_namespace(name) for name in secret_and_config_usage.list_users(state, table, row.name)]
    further = secret_and_config_usage.list_other_secret_consumers(state, row.name) if table == "secrets" else []
    return {"versions": row.versions, "used_by": [*users, *further]}


def _collect_secret_fields(state: State, row: Secret) -> dict[str, object]:
    access = state.secret_accesses.get(row.name)
    return {
        **_collect_common_fields(row),
        "type": row.type,
        "host": row.host,
        "username": row.username,
        "last_accessed": format_optional_time(None if access is None else access.at_s),
    }


def make_secret_item(state: State, row: Secret) -> SecretItem:
    return SecretItem(**_collect_secret_fields(state, row))  # type: ignore[arg-type]


def make_secret_detail(state: State, row: Secret) -> SecretDetail:
    return SecretDetail(**_collect_secret_fields(state, row), **_collect_versions_and_consumers(state, "secrets", row))  # type: ignore[arg-type]


def make_config_file_item(row: ConfigFile) -> ConfigFileItem:
    return ConfigFileItem(**_collect_common_fields(row))  # type: ignore[arg-type]


def make_config_file_detail(state: State, row: ConfigFile) -> ConfigFileDetail:
    details = _collect_versions_and_consumers(state, "config_files", row)
    return ConfigFileDetail(**_collect_common_fields(row), **details)  # type: ignore[arg-type]


def list_version_items(state: State, table: str, row: SecretOrConfigMetadata) -> list[VersionItem]:
    """Return the stored versions of a secret or config file, newest first."""
    used = secret_and_config_usage.list_used_versions(state, table, row.name)
    stored = state.secret_versions if table == "secrets" else state.config_versions
    versions: list[SecretVersion | ConfigVersion] = [
        stored[make_version_row_key(row.name, n)] for n in row.versions[::-1]
    ]
    return [
        VersionItem(
            version=one.number,
            created_at=format_utc(one.created_at_s),
            created_by=one.created_by,
            in_use=one.number in used,
        )
        for one in versions
    ]
