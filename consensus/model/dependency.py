"""Dependencies between apps, which decide the order in which they start."""

from collections.abc import Iterator, Sequence
from typing import Literal

from msgspec import Struct

from consensus.model.namespace import Reference


class Dependency(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """An app that must run before this one starts.

    Attributes:
        app: the app's name.
        condition: the state that the app's replicas must reach: all of them, or as many as its `min_available`.
            ``completed`` requires exit code 0.
        restart: restarts this app after the dependency is updated or manually restarted.
    """

    app: Reference
    condition: Literal["healthy", "started", "completed"] = "healthy"
    restart: bool = False


def dependency_problems(name: str, dependencies: Sequence[Dependency]) -> Iterator[tuple[str, str]]:
    seen: set[str] = set()
    for i, dependency in enumerate(dependencies):
        if dependency.app == name:
            yield f"depends_on[{i}].app", "an app cannot depend on itself"
        if dependency.app in seen:
            yield f"depends_on[{i}].app", f"{dependency.app} is listed twice"
        seen.add(dependency.app)
