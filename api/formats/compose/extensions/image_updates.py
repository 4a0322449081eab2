"""Applies `x-hivemind.image_updates`, a compose file's policy for automatic image updates. Pure.

The key may appear in a service, or at the top level as the default for all services.
"""

from collections.abc import Mapping

from msgspec.structs import replace

from api.deploy_engine.model.desired_state import DeployNote, convert_or_note
from api.formats.compose.extensions.routes import EXTENSION
from api.formats.compose.model import ComposeProject
from consensus.model.app_spec import AppSpec
from consensus.model.image_update import ImageUpdates, expand_image_updates_shorthand

FIELD = "image_updates"


def add_image_updates(
    project: ComposeProject, apps: Mapping[str, AppSpec], notes: list[DeployNote]
) -> dict[str, AppSpec]:
    """Return `apps`, keyed by service name, with `image_updates` set. A service's own value overrides the default."""
    default = _read_image_update_policy(project.extension or {}, EXTENSION, notes)
    result = {}
    for name, app in apps.items():
        own = project.services[name].get(EXTENSION)
        place = f"services.{name}.{EXTENSION}"
        updates = _read_image_update_policy(own, place, notes) if isinstance(own, dict) and FIELD in own else default
        result[name] = app if updates is None else replace(app, image_updates=updates)
    return result


def _read_image_update_policy(
    extension: Mapping[str, object], place: str, notes: list[DeployNote]
) -> ImageUpdates | None:
    fields = expand_image_updates_shorthand(extension.get(FIELD))
    return None if fields is None else convert_or_note(fields, ImageUpdates, f"{place}.{FIELD}", notes)
