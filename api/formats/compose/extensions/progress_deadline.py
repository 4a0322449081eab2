"""Applies `x-hivemind.progress_deadline`, the time limit for a compose service's rollout to progress. Pure.

The key is an extension because docker compose would reject it in `update_config`.
"""

from collections.abc import Mapping

from msgspec.structs import replace

from api.deploy_engine.model.desired_state import DeployNote
from api.formats.compose.extensions.routes import EXTENSION
from api.formats.compose.model import ComposeProject
from consensus.model.app_spec import AppSpec
from consensus.model.update_strategy import RollingUpdate

FIELD = "progress_deadline"


def add_progress_deadlines(
    project: ComposeProject, apps: Mapping[str, AppSpec], notes: list[DeployNote]
) -> dict[str, AppSpec]:
    """Return `apps`, keyed by service name, with each service's deadline set in its update strategy."""
    result = dict(apps)
    for name, app in apps.items():
        own = project.services[name].get(EXTENSION)
        if not isinstance(own, dict) or own.get(FIELD) is None:
            continue
        given = str(own[FIELD])
        if problems := [problem for _, problem in RollingUpdate(progress_deadline=given).problems()]:
            notes.append(DeployNote(f"services.{name}.{EXTENSION}.{FIELD}", problems[0], refused=True))
        else:
            strategy = replace(app.update_strategy or RollingUpdate(), progress_deadline=given)
            result[name] = replace(app, update_strategy=strategy)
    return result
