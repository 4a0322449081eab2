"""Loads a stack's rendering: the specs from its files (the source), with and without its settings applied.

Each deploy starts from the rendering. It is reconstructed if an older version last deployed the stack.
"""

import trio
from msgspec.structs import replace

from api.deploy_engine.model.desired_state import DesiredObjects
from api.deploy_engine.plan.changes import to_request_spec
from api.deploy_engine.render.stack import convert_stored_source, render
from api.deploy_engine.settings.store import load_settings_for_next_deploy
from api.dispatch.call import Call
from api.stacks.source.legacy_stack_import import import_legacy_stack
from api.stacks.source.stored_stack import StoredStackRenderer
from consensus.apply.stack_change_blockers import find_target_spec
from consensus.apply.stack_objects import list_stack_members
from consensus.model.stack_checkpoint import ReplacedObjects
from consensus.model.stack_deploy import StackDeploy
from consensus.model.stack_rendering import Rendering
from consensus.model.stack_settings import StackSettings
from consensus.queries.deploys.stack_rendering import find_rendering
from consensus.store.state import State


async def load_source_and_rendered_specs(
    call: Call, stack: str, target: ReplacedObjects | None = None, row: StackDeploy | None = None
) -> Rendering:
    """Return the source and rendered specs of the running stack, or of a rollback `target`. Raises ApiError.

    They are empty for a new stack. `row` is the target's deploy, if known.
    """
    stored = find_rendering(call.state, stack) if target is None else target.rendering
    return stored or await import_legacy_stack(call, stack, target, row)


async def reinterpolate_source(call: Call, stack: str, rendering: Rendering) -> Rendering:
    """Return `rendering` with its source interpolated again with the current stack variables.

    This is for services that stay deployed although the new files omit them. Raises ApiError.
    """
    stored, settings = (
        StoredStackRenderer(call.copy_for_next_command(), stack, rendering.source),
        load_settings_for_next_deploy(call, stack),
    )
    if not stored.is_outdated(settings):
        return rendering
    base = (await stored.render_with_fallback(settings)).base
    return replace(rendering, source=replace(rendering.source, apps=dict(base.apps), jobs=dict(base.jobs)))


async def load_settings_and_rendering(call: Call, stack: str) -> tuple[StackSettings, Rendering]:
    """Return the stack's settings and its rendering. Raises ApiError.

    The returned settings record which source values they override.
    """
    settings, rendering = load_settings_for_next_deploy(call, stack), await load_source_and_rendered_specs(call, stack)
    rendered = await trio.to_thread.run_sync(
        render, stack, convert_stored_source(stack, rendering.source), settings, {}
    )
    return rendered.settings, rendering


def collect_deployed_objects(state: State, stack: str) -> DesiredObjects:
    """Return the stack's deployed apps and jobs, with their images and secrets, as of the end of any rollout."""
    apps = (to_request_spec(state, find_target_spec(state, app)) for app in list_stack_members(state, "apps", stack))
    jobs = (to_request_spec(state, job.spec) for job in list_stack_members(state, "jobs", stack))
    return DesiredObjects(
        apps={spec.name: spec for spec in apps},
        jobs={spec.name: spec for spec in jobs},
        volumes={},
        secrets={},
        configs={},
        unsized=frozenset(),
        notes=(),
    )
