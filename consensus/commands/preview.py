"""Raft commands for pull request previews: Git server events, user requests and leader decisions."""

from consensus.commands.base import Command
from consensus.model.preview import PullRequest


class RecordPullRequest(Command, frozen=True):
    """Start, update or end the preview of a pull request for `stack`. A late or repeated event has no effect."""

    stack: str
    request: PullRequest


class EndPreview(Command, frozen=True):
    """End a preview at a user's request. The pull request's next commit starts it again."""

    id: str


class AdvancePreview(Command, frozen=True):
    """Perform a preview's next due step, if any (see `consensus.queries.stacks.previews`). Proposed by the leader."""

    id: str
