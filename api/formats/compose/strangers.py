"""Tells apart the projects that share a stack by accident, as those in `shop/docker` and `wiki/docker` do. Pure.

A project that has none of the stack's services gets a number, as a label of its apps. So its next deploy, too, leaves
the other project's services alone. The first project has no such label.
"""

from __future__ import annotations

from itertools import count

from msgspec.structs import replace

from api.formats.apply.wanted import Wanted
from api.views.stack import LABEL
from consensus.model.namespace import short
from consensus.store.state import State
from consensus.store.tables import list_labelled

PROJECT_LABEL = "hivemind.project"


def spare_strangers(state: State, stack: str, wanted: Wanted, *, is_asked: bool) -> tuple[Wanted, list[str]]:
    """Return `wanted` with its project's label, and if `is_asked`, the services of other projects, which it spares."""
    apps = list_labelled(state, "apps", stack, LABEL, stack)
    numbers = {short(app.name): app.spec.labels.get(PROJECT_LABEL, "") for app in apps}
    own = {number for name, number in numbers.items() if name in wanted.apps or ("app", name) in wanted.spared}
    if not own and numbers and is_asked:
        own = {next(number for number in map(str, count(2)) if number not in numbers.values())}
    strangers = sorted(name for name, number in numbers.items() if number not in own) if is_asked else []
    if number := min(own, default=""):
        labelled = {
            name: replace(app, labels={**app.labels, PROJECT_LABEL: number}) for name, app in wanted.apps.items()
        }
        wanted = replace(wanted, apps=labelled)
    return replace(wanted, spared=wanted.spared | {("app", name) for name in strangers}), strangers
