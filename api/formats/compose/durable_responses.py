"""`durable_responses` in `x-hivemind` of services and at the top of a compose file, as the default of routes. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from api.deploy_engine.notes import Note
from api.deploy_engine.wanted import convert_or_note
from api.formats.compose.model import ComposeProject
from api.formats.compose.routes import EXTENSION, restore_types
from consensus.model.app_spec import AppSpec

FIELD = "durable_responses"


class _Top(Struct, frozen=True):
    durable_responses: bool = False


def add_durable_responses(
    project: ComposeProject, apps: Mapping[str, AppSpec], notes: list[Note]
) -> dict[str, AppSpec]:
    """Return `apps`, which are by service and have their routes, with the setting. The innermost one wins."""
    top = convert_or_note(restore_types(project.extension or {}), _Top, EXTENSION, notes) or _Top()
    result, is_requested = dict(apps), top.durable_responses
    for name, app in apps.items():
        own = restore_types(project.services[name].get(EXTENSION) or {})
        if isinstance(own, dict) and own.get(FIELD, top.durable_responses) is True:
            is_requested = True
            if app.routes:
                result[name] = _enable(app, own.get("routes") or [])
    if is_requested and not any(app.has_durable_routes for app in result.values()):
        notes.append(Note(f"{EXTENSION}.{FIELD}", "has no effect: it applies to HTTP routes, and none gets it"))
    return result


def _enable(app: AppSpec, written: list[Any]) -> AppSpec:
    """`written`: the routes as the file has them; none if they come from labels."""
    explicit = {i for i, each in enumerate(written) if isinstance(each, dict) and FIELD in each}
    routes = [
        route if i in explicit or route.redirect is not None else replace(route, durable_responses=True)
        for i, route in enumerate(app.routes)
    ]
    return replace(app, routes=routes)
