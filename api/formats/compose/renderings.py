"""Finds the rendering from which a deploy of a stack starts, whichever version has deployed the stack last."""

from __future__ import annotations

import trio
from msgspec.structs import replace

from api.deploy_engine.changes import as_request
from api.deploy_engine.render.stack import load_source, render
from api.deploy_engine.settings_store import load_settings
from api.deploy_engine.wanted import Wanted
from api.dispatch.call import Call
from api.formats.compose.import_0_7 import import_stack
from api.formats.compose.stored_stack import StoredStack
from consensus.apply.stack_objects import list_rows
from consensus.apply.stack_rollouts import find_coming_spec
from consensus.log.features import STACK_SETTINGS
from consensus.model.stack_rendering import Rendering
from consensus.model.stack_settings import StackSettings
from consensus.queries.stack_rendering import find_rendering
from consensus.store.state import State


async def load_rendering(call: Call, stack: str) -> Rendering:
    """Return the stack's source and rendered specs; empty ones for a new stack. Raises ApiError."""
    if (stored := find_rendering(call.state, stack)) is not None:
        return stored
    # A preview has production's settings, and so no record of what they have replaced.
    is_known = call.state.feature_level >= STACK_SETTINGS and stack not in call.state.previews
    if not (is_known and (list_rows(call.state, "apps", stack) or list_rows(call.state, "jobs", stack))):
        return Rendering()
    # Reading the stored files must not limit the request to their author's permissions.
    return await import_stack(call.follow_up(), stack)


async def update_source(call: Call, stack: str, rendering: Rendering) -> Rendering:
    """Return a rendering whose source has the present variables, for services that outlive their files.

    Raises ApiError.
    """
    stored, settings = StoredStack(call.follow_up(), stack, rendering.source), load_settings(call, stack)
    if not stored.is_outdated(settings):
        return rendering
    base = (await stored.describe(settings)).base
    return replace(rendering, source=replace(rendering.source, apps=dict(base.apps), jobs=dict(base.jobs)))


async def render_running(call: Call, stack: str) -> tuple[StackSettings, Rendering]:
    """Return the settings with the record of what they hide in the source, and the rendering. Raises ApiError."""
    settings, rendering = load_settings(call, stack), await load_rendering(call, stack)
    rendered = await trio.to_thread.run_sync(render, stack, load_source(stack, rendering.source), settings, {})
    return rendered.settings, rendering


def describe_running(state: State, stack: str) -> Wanted:
    """Return the members of a stack as they are, or will be after their rollouts, with their images and secrets."""
    apps = (as_request(state, find_coming_spec(state, app)) for app in list_rows(state, "apps", stack))
    jobs = (as_request(state, job.spec) for job in list_rows(state, "jobs", stack))
    return Wanted(
        apps={spec.name: spec for spec in apps},
        jobs={spec.name: spec for spec in jobs},
        volumes={},
        secrets={},
        configs={},
        unsized=frozenset(),
        notes=(),
    )
