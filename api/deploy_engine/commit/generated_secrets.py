"""Lets every deploy write and mount the generated secrets that pass a stack's settings to its containers.

A user who may deploy the stack needs no secrets permission for these, because the settings determine their values.
"""

from collections.abc import Sequence
from functools import cache, partial
from urllib.parse import parse_qs, urlsplit

from msgspec.structs import replace

from api.deploy_engine.model.database_specs import make_password_mount
from api.deploy_engine.model.secret_substitution import make_secret_variable_mount, map_secret_references
from api.deploy_engine.plan.changes import PlannedChange
from api.deploy_engine.render.settings import map_generated_secrets
from api.deploy_engine.settings.store import load_settings_for_next_deploy
from api.dispatch.batch import DeployMetadataWrite
from api.dispatch.call import Call
from api.resources.name_resolution import get_read_permission
from consensus.authorization.access import VIEW_ENV, Access, RequiredPermission
from consensus.model.secret_references import REFERENCE
from consensus.model.stack_settings import StackSettings


def permit_generated_secrets(call: Call, planned: Sequence[PlannedChange]) -> list[PlannedChange]:
    """Return the changes, relaxing the permission for each write that only copies a stored setting into a secret.

    Such a write needs only the permission to deploy.

    Also allows the request to mount these secrets from now on. Raises `ApiError`.
    """
    load = cache(partial(load_settings_for_next_deploy, call))
    for stack in {each.spec.namespace for each in planned if each.spec is not None}:
        if call.identity.get_allowed_namespaces(VIEW_ENV).holds(stack) and not call.identity.get_allowed_namespaces(
            get_read_permission("secrets")
        ).holds(stack):
            passwords = (make_password_mount(name).name for name in load(stack).databases)
            call.usable_secrets |= {(stack, name) for name in (*_map_permitted_values(load(stack)), *passwords)}

    def permit(change: PlannedChange) -> PlannedChange:
        operation = change.operation
        if change.kind != "secret" or change.verb not in ("create", "update") or operation is None:
            return change
        (stack,) = parse_qs(urlsplit(operation.path).query)["namespace"]
        if call.identity.get_allowed_namespaces(RequiredPermission(Access.OPERATE, f"secrets:{change.verb}")).holds(
            stack
        ):
            return change
        value = _map_permitted_values(load(stack)).get(change.name)
        if value is None or (operation.body["value"], operation.body["encoding"]) != (value, "text"):
            return change
        write = DeployMetadataWrite(operation.method, operation.path, operation.body, permission=VIEW_ENV.permission)
        return replace(change, operation=write)

    return list(map(permit, planned))


def _map_permitted_values(settings: StackSettings) -> dict[str, str]:
    """Return the values that the stack's services may receive, by secret name."""
    # Files get neither overridden values nor the key for encrypted files.
    given = {
        make_secret_variable_mount(name).name
        for text in settings.interpolation_variables.values()
        for name in REFERENCE.findall(text)
    }
    withheld = {
        make_secret_variable_mount(name).name for name in map_secret_references(settings.secret_variables)
    } - given
    return {name: value for name, value in map_generated_secrets(settings).items() if name not in withheld}
