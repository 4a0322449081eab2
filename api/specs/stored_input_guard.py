"""Prevents privilege escalation through inputs that a less privileged user has stored.

An update that reuses stored files, variables or values runs with at most the permissions of their author. Anything that
the update stores is recorded with those same limited permissions, so an unrelated update by an admin does not approve
the inputs.
"""

from msgspec.structs import replace

from api.auth.identity import StoredInputRestriction
from api.dispatch.call import Call
from consensus.authorization.namespace_scope import EVERYWHERE, NamespaceScope
from consensus.log.feature_levels import INPUT_AUTHORS
from consensus.model.namespace import strip_namespace
from consensus.model.ownership import AuthorRights, lowest_permission_level
from consensus.model.secret import Secret
from consensus.model.secret_and_config_versions import SecretOrConfigMetadata
from consensus.model.stack_checkpoint import ReplacedObjects
from consensus.queries.apps import secret_and_config_usage
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.queries.security.delegates import has_node_privileges
from consensus.queries.security.version_authors import find_author_permission_level, get_secret_or_config_version


def limit_to_author_permissions(
    call: Call, row: SecretOrConfigMetadata | None, namespace: str, version: int = 0
) -> None:
    """Limit the request to the permissions of the author of a stored secret or config file version.

    `namespace` is the namespace that the request deploys to. A `version` of 0 means the newest.
    """
    if row is None:
        return
    rights = find_author_permission_level(call.state, row, version)
    # Ignore the permission limits applied so far, so that an error names all the inputs that need approval.
    own = replace(call.author, identity=replace(call.identity, input_limits=())).permission_level
    if lowest_permission_level(rights, own) == own:
        return
    stored, noun = (
        get_secret_or_config_version(call.state, row, version),
        "secret" if isinstance(row, Secret) else "config-file",
    )
    approval = f"hivemind {noun} update {strip_namespace(row.name)} -n {row.namespace} --approve {stored.number}"
    reach = EVERYWHERE if rights == "cluster" else NamespaceScope(frozenset({namespace}))
    call.limit(StoredInputRestriction(reach, stored.created_by, approval))


def find_author_permissions_to_record(call: Call) -> AuthorRights | None:
    """Return the author's permission level for a secret or config file version that this request writes.

    It is recorded as `author_rights`.
    """
    return call.record_rights or call.author.permission_level if call.state.feature_level >= INPUT_AUTHORS else None


def cap_permissions_at_data_authors(call: Call, stack: str, objects: ReplacedObjects) -> None:
    """Limit the request's permissions to those of the authors of what privileged services mount.

    These are the users who wrote the mounted secrets and config files.

    Once a privileged service is deleted, any member can overwrite the secrets and config files that it mounted.
    """
    for spec in (*objects.apps.values(), *objects.jobs.values()):
        for table in (
            secret_and_config_usage.FIELDS if spec is not None and has_node_privileges(call.state, spec) else ()
        ):
            assert spec is not None
            for mount in secret_and_config_usage.list_secret_or_config_mounts(spec, table):
                data = find_row_by_name(call.state, table, stack, mount.name)
                if data is not None and (mount.used_version or data.version) in data.versions:
                    limit_to_author_permissions(call, data, stack, mount.used_version or 0)
