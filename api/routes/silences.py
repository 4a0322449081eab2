"""API routes for silences, which temporarily mute alert notifications."""

from api.dispatch.crud_resource import declare_crud_resource, make_crud_routes
from consensus.commands import CreateSilence, DeleteSilence, UpdateSilence
from consensus.model.alert_receiver import Silence

SILENCE = declare_crud_resource(
    Silence,
    about="Manage silences, which mute alert notifications for some time.",
    columns={"NAME": "name", "KIND": "kind", "SUBJECT": "subject", "UNTIL": "until", "REASON": "reason"},
)
ROUTES = make_crud_routes(SILENCE, CreateSilence, UpdateSilence, DeleteSilence)
RESOURCE_TYPES = (SILENCE,)
