"""Records that a deploy skipped the update of a database app that is on hold.

The cluster puts a database on hold to protect its data, and then does not replace its containers.

See `consensus.queries.volumes.data_holds`.
"""

from __future__ import annotations

from msgspec.structs import replace

from api.deploy_engine.plan.stages import DeployPlan
from consensus.apply.manual_changes import list_changed_fields, unpin_secret_and_config_versions
from consensus.apply.name_resolution import to_user_facing_spec
from consensus.model.namespace import strip_namespace
from consensus.model.stack_rendering import Rendering, Unapplied
from consensus.queries.volumes.data_holds import list_apps_under_data_hold


def find_applied_rendering(plan: DeployPlan) -> Rendering | None:
    """Return the plan's rendered specs, with the running spec for each app that is on hold.

    The app's skipped update is marked as pending.

    Otherwise the held app's faulty spec would count as a manual change, which settings changes preserve and rollbacks
    restore.
    """
    state, rendering = plan.state, plan.wanted.rendering
    for app in map(state.apps.__getitem__, list_apps_under_data_hold(state)):
        name = strip_namespace(app.name)
        if rendering is None or app.spec.namespace != plan.stack or name not in rendering.apps:
            continue
        running = unpin_secret_and_config_versions(to_user_facing_spec(state, app.spec, pins=True))
        if fields := list_changed_fields(running, rendering.apps[name]):
            unapplied = {*rendering.unapplied, Unapplied(kind="update", service=name, name=", ".join(fields))}
            rendering = replace(rendering, apps=rendering.apps | {name: running}, unapplied=tuple(sorted(unapplied)))
    return rendering
