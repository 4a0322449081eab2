"""API routes for silences, which temporarily mute alert notifications."""

from __future__ import annotations

from api.dispatch.plain_noun import declare_plain_noun, make_plain_routes
from consensus.commands import CreateSilence, DeleteSilence, UpdateSilence
from consensus.model.alert_receiver import Silence

SILENCE = declare_plain_noun(
    Silence,
    about="Manage silences, which mute alert notifications for some time.",
    columns={"NAME": "name", "KIND": "kind", "SUBJECT": "subject", "UNTIL": "until", "REASON": "reason"},
)
ROUTES = make_plain_routes(SILENCE, CreateSilence, UpdateSilence, DeleteSilence)
NOUNS = (SILENCE,)
