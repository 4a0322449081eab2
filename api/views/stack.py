"""Stacks, which are the apps with the same label ``hivemind.stack``."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from msgspec import Struct

from api.views.app import AppItem, app_item
from consensus.encoding.timestamp import format_utc
from consensus.model.app import App
from consensus.store.state import State

LABEL = "hivemind.stack"
"""Label of the apps of a stack; its value is the stack's name."""


class StackItem(Struct, frozen=True, kw_only=True):
    """A stack. Its objects are in the namespace of its name.

    Attributes:
        status: ``running`` if all apps run or have ended well; otherwise the status of the first app that does not.
    """

    name: str
    apps: int
    running_apps: int
    status: str
    updated_at: str


class StackDetail(StackItem, frozen=True, kw_only=True):
    """A stack with its apps, by name."""

    services: list[AppItem]


_WELL = ("running", "completed", "scaled_down")


def apps_by_stack(state: State) -> Mapping[str, Sequence[App]]:
    """The apps of each stack, by name. A label counts only in the namespace that it names."""
    stacks: dict[str, list[App]] = {}
    for key in sorted(state.apps):
        app = state.apps[key]
        stack = app.spec.labels.get(LABEL)
        if stack is not None and stack == app.spec.namespace:
            stacks.setdefault(stack, []).append(app)
    return stacks


def stack_detail(state: State, name: str, apps: Sequence[App]) -> StackDetail:
    services = [app_item(state, app) for app in apps]
    well = [service for service in services if service.status in _WELL]
    return StackDetail(
        name=name,
        apps=len(services),
        running_apps=len(well),
        status=next((service.status for service in services if service.status not in _WELL), "running"),
        updated_at=format_utc(max(app.updated_at_s for app in apps)),
        services=services,
    )


def stack_item(state: State, name: str, apps: Sequence[App]) -> StackItem:
    detail = stack_detail(state, name, apps)
    return StackItem(**{field: getattr(detail, field) for field in StackItem.__struct_fields__})
