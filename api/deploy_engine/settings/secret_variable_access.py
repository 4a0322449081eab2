"""Checks whether a request may have the values of secret variables filled into its fields."""

import msgspec

from api.deploy_engine.model.secret_substitution import Variables, map_secret_references
from api.deploy_engine.settings.secret_rows import find_secret
from api.dispatch.call import Call
from api.specs.stored_input_guard import limit_to_author_permissions
from consensus.authorization.access import VIEW_ENV
from consensus.model.secret_references import PREFIX, VARIABLES_SECRET, list_variables


def authorize_and_select_secret_values(
    call: Call, namespace: str, document: object, variables: Variables
) -> dict[str, str]:
    """Return the values, by name, of the secret `variables` that `document` refers to. Raises `ApiError`.

    The caller must have permission to pass them to containers, and the request is restricted to the permissions of
    their authors.
    """
    known = map_secret_references(variables)
    names = list_variables(msgspec.json.encode(document).decode()) if known else []
    values = {name: known[PREFIX + name] for name in names if PREFIX + name in known}
    if values:
        call.identity.authorise_in_namespace(VIEW_ENV, namespace)
        limit_to_author_permissions(call, find_secret(call.state, namespace, VARIABLES_SECRET), namespace)
    return values
