"""Determines the permission level with which a version of a secret or config file was written."""

from consensus.authorization import grants
from consensus.authorization.access import CHANGE_NODES, VIEW_ENV
from consensus.model.config_file import ConfigVersion
from consensus.model.ownership import AuthorRights
from consensus.model.secret import Secret, SecretVersion
from consensus.model.secret_and_config_versions import SecretOrConfigMetadata, make_version_row_key
from consensus.store.state import State


def get_secret_or_config_version(
    state: State, row: SecretOrConfigMetadata, number: int = 0
) -> SecretVersion | ConfigVersion:
    """Return a stored version, by default the newest."""
    key = make_version_row_key(row.name, number or row.version)
    return state.secret_versions[key] if isinstance(row, Secret) else state.config_versions[key]


def find_author_permission_level(state: State, row: SecretOrConfigMetadata, number: int = 0) -> AuthorRights:
    """Return the permission level of a version's author.

    Versions from before feature level 6 record only the author's name, so that user's current permissions are used.
    """
    version = get_secret_or_config_version(state, row, number)
    if version.author_rights is not None:
        return version.author_rights
    if (user := state.users.get(version.created_by)) is None:
        # Whether a deleted user had access to nodes is unknown, so it is not assumed.
        return "cluster"
    grant = grants.compute_user_grant(state, user)
    if not grant.find_allowed_namespaces(CHANGE_NODES).nowhere:
        return "nodes"
    return "cluster" if grant.find_allowed_namespaces(VIEW_ENV).everywhere else "namespaces"
