"""Keeps a request from lending its rights to what a less privileged user has stored.

An update that reuses stored files, variables or values runs with at most the rights of their author. What it stores in
turn has these rights, too, so an admin's unrelated update approves nothing.
"""

from __future__ import annotations

from msgspec.structs import replace

from api.auth.identity import InputLimit
from api.dispatch.call import Call
from consensus.log.features import INPUT_AUTHORS
from consensus.model.namespace import short
from consensus.model.ownership import AuthorRights, find_least
from consensus.model.secret import Secret
from consensus.model.versions import Versioned
from consensus.queries.authors import find_author_rights, get_version
from consensus.rights.reach import EVERYWHERE, Reach


def rely_on(call: Call, row: Versioned | None, namespace: str, version: int = 0) -> None:
    """Limit a request that deploys to `namespace` to the rights with which a version was written; 0: the newest."""
    if row is None:
        return
    rights = find_author_rights(call.state, row, version)
    # Without the limits so far, so that a refusal names all inputs that need an approval.
    own = replace(call.author, identity=replace(call.identity, input_limits=())).rights
    if find_least(rights, own) == own:
        return
    stored, noun = get_version(call.state, row, version), "secret" if isinstance(row, Secret) else "config-file"
    approval = f"hivemind {noun} update {short(row.name)} -n {row.namespace} --approve {stored.number}"
    reach = EVERYWHERE if rights == "cluster" else Reach(frozenset({namespace}))
    call.limit(InputLimit(reach, stored.created_by, approval))


def find_rights_to_record(call: Call) -> AuthorRights | None:
    """Return the `author_rights` of a version that the request writes."""
    return call.record_rights or call.author.rights if call.state.feature_level >= INPUT_AUTHORS else None
