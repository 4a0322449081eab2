"""Prevents privilege escalation through inputs that a less privileged user has stored.

An update that reuses stored files, variables or values runs with at most the permissions of their author. Anything that
the update stores is recorded with those same limited permissions, so an unrelated update by an admin does not approve
the inputs.
"""

from __future__ import annotations

from msgspec.structs import replace

from api.auth.identity import InputLimit
from api.dispatch.call import Call
from consensus.authorization.namespace_scope import EVERYWHERE, NamespaceScope
from consensus.log.features import INPUT_AUTHORS
from consensus.model.namespace import short
from consensus.model.ownership import AuthorRights, lowest_permission_level
from consensus.model.secret import Secret
from consensus.model.versions import Versioned
from consensus.queries.security.authors import find_author_permissions, get_version


def limit_to_author_permissions(call: Call, row: Versioned | None, namespace: str, version: int = 0) -> None:
    """Limit the request to the permissions of the author of a stored secret or config file version.

    `namespace` is the namespace that the request deploys to. A `version` of 0 means the newest.
    """
    if row is None:
        return
    rights = find_author_permissions(call.state, row, version)
    # Ignore the permission limits applied so far, so that an error names all the inputs that need approval.
    own = replace(call.author, identity=replace(call.identity, input_limits=())).rights
    if lowest_permission_level(rights, own) == own:
        return
    stored, noun = get_version(call.state, row, version), "secret" if isinstance(row, Secret) else "config-file"
    approval = f"hivemind {noun} update {short(row.name)} -n {row.namespace} --approve {stored.number}"
    reach = EVERYWHERE if rights == "cluster" else NamespaceScope(frozenset({namespace}))
    call.limit(InputLimit(reach, stored.created_by, approval))


def find_permissions_to_record(call: Call) -> AuthorRights | None:
    """Return the permission level to record as the author's (`author_rights`) on a secret or config file version that
    this request writes.
    """
    return call.record_rights or call.author.rights if call.state.feature_level >= INPUT_AUTHORS else None
