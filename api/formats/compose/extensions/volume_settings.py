"""Reads volume policies, such as replication, from the `x-hivemind` keys of a compose file. Pure.

The key may appear in a volume, or at the top level as the default for all volumes.
"""

from collections.abc import Mapping

import msgspec
from msgspec import inspect
from msgspec.structs import replace

from api.deploy_engine.model.desired_state import DeployNote
from api.deploy_engine.plan.volume_policies import parse_volume_policy
from api.formats.compose.extensions.routes import EXTENSION, coerce_scalars
from api.formats.compose.model import ComposeProject
from consensus.model.app_spec import AppSpec
from consensus.model.volume import Volume
from consensus.model.volume_group import PolicyRequest


def read_volume_policies(
    project: ComposeProject, volumes: Mapping[str, Volume], apps: Mapping[str, AppSpec], notes: list[DeployNote]
) -> dict[str, PolicyRequest]:
    """Return the policy that the project requests for each volume, keyed by name.

    A volume's own fields override the top-level defaults. The defaults do not apply to volumes that cannot be
    replicated: external volumes, non-local volumes, and those of global apps.
    """
    # The top level may also hold settings that services share through a YAML anchor.
    top = {
        field: value
        for field, value in (project.extension or {}).items()
        if field not in ("backup", "routes", "image_updates", "durable_responses")
    }
    defaults = _read_policy_request(top, EXTENSION, notes) or PolicyRequest()
    on_each_node = {mount.name for app in apps.values() if app.is_global for mount in app.all_volume_mounts}
    requests = {}
    for key, declared in project.volumes.items():
        name, place = key.lower(), f"volumes.{key}.{EXTENSION}"
        own = (
            _read_policy_request(declared.extension, place, notes)
            if declared is not None and declared.extension
            else None
        )
        if declared is not None and declared.external:
            problem = "the stack does not change external volumes: use `hivemind volume update`"
        elif volumes[name].type != "local":
            problem = f"only local volumes have it, and this one is of type {volumes[name].type}"
        else:
            base = PolicyRequest() if name in on_each_node else defaults
            requests[name] = base if own is None else replace(base, **msgspec.to_builtins(own))
            continue
        if own is not None:
            notes.append(DeployNote(place, problem, refused=True))
    return {name: request for name, request in requests.items() if request != PolicyRequest()}


def _read_policy_request(fields: Mapping[str, object], place: str, notes: list[DeployNote]) -> PolicyRequest | None:
    return parse_volume_policy(coerce_scalars(fields, inspect.type_info(PolicyRequest)), place, notes)
