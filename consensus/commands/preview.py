"""Previews of pull requests: events of git servers, requests by users and decisions by the leader."""

from __future__ import annotations

from consensus.commands.base import Command
from consensus.model.preview import PullRequest


class RecordPullRequest(Command, frozen=True):
    """Starts, updates or ends the preview of a request to `stack`. A late or repeated event has no effect."""

    stack: str
    request: PullRequest


class EndPreview(Command, frozen=True):
    """Ends a preview, at a user's request. The request's next commit starts it again."""

    id: str


class AdvancePreview(Command, frozen=True):
    """Takes the step that is due for a preview, if there is one (`consensus.queries.previews`). Sent by the leader."""

    id: str
