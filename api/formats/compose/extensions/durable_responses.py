"""Applies the `x-hivemind.durable_responses` key of a compose file to its HTTP routes. Pure.

With durable responses, the proxy holds a response until the app's writes have been replicated. The key may appear at
the top level or in a service, and sets the default for the routes below it.
"""

from collections.abc import Mapping
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from api.deploy_engine.model.desired_state import DeployNote, convert_or_note
from api.formats.compose.extensions.routes import EXTENSION, coerce_scalars
from api.formats.compose.model import ComposeProject
from consensus.model.app_spec import AppSpec

FIELD = "durable_responses"


class _TopLevelSettings(Struct, frozen=True):
    durable_responses: bool = False


def add_durable_responses(
    project: ComposeProject, apps: Mapping[str, AppSpec], notes: list[DeployNote]
) -> dict[str, AppSpec]:
    """Return `apps` with `durable_responses` set on their routes. The most specific setting wins.

    `apps` is keyed by service name, and must already contain the routes.
    """
    top = (
        convert_or_note(coerce_scalars(project.extension or {}), _TopLevelSettings, EXTENSION, notes)
        or _TopLevelSettings()
    )
    result, is_requested = dict(apps), top.durable_responses
    for name, app in apps.items():
        own = coerce_scalars(project.services[name].get(EXTENSION) or {})
        if isinstance(own, dict) and own.get(FIELD, top.durable_responses) is True:
            is_requested = True
            if app.routes:
                result[name] = _enable_durable_responses(app, own.get("routes") or [])
    if is_requested and not any(app.has_durable_routes for app in result.values()):
        notes.append(DeployNote(f"{EXTENSION}.{FIELD}", "has no effect: it applies to HTTP routes, and none gets it"))
    return result


def _enable_durable_responses(app: AppSpec, written: list[Any]) -> AppSpec:
    """Enable durable responses on the app's routes, except redirects and routes that set the key themselves.

    `written` holds the routes as they appear in the file, and is empty if they come from labels.
    """
    explicit = {i for i, each in enumerate(written) if isinstance(each, dict) and FIELD in each}
    routes = [
        route if i in explicit or route.redirect is not None else replace(route, durable_responses=True)
        for i, route in enumerate(app.routes)
    ]
    return replace(app, routes=routes)
