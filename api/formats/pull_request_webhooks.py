"""Parses pull request webhooks from GitHub, Gitea, Forgejo and GitLab. Does no I/O.

These servers name their actions differently, and deliver them in any order. Only the pull request's state, commit and
time are therefore used.

Sources: the schema `pull-request` of octokit/webhooks (GitHub), `services/convert/pull.go` (Gitea, of which Forgejo is
a fork), `lib/gitlab/hook_data/merge_request_builder.rb` (GitLab).
"""

from collections.abc import Mapping
from datetime import datetime
from typing import Annotated, Literal

import msgspec
from msgspec import Meta, Struct

from api.formats.push_webhooks import extract_json_payload
from consensus.model.pipeline_run import is_commit_id
from consensus.model.preview import MAX_PULL_REQUEST_NUMBER, PullRequest

_Number = Annotated[int, Meta(ge=1, le=MAX_PULL_REQUEST_NUMBER)]
_MAX_TITLE_LENGTH = 200
_MAX_BRANCH_LENGTH = 255
_GITLAB_STATES: Mapping[str, Literal["open", "closed", "merged"]] = {
    "opened": "open",
    "closed": "closed",
    "merged": "merged",
}
"""Maps GitLab's merge request states to Hivemind's. Omits `locked`, which applies only during a merge."""


class _Repository(Struct, frozen=True):
    id: int


class _Branch(Struct, frozen=True):
    """The head or base branch of a pull request.

    `repo` is null if the repository was deleted. `label` is empty if Gitea received the request through AGit, which
    needs no branch.
    """

    ref: str
    sha: str = ""
    label: str | None = None
    repo: _Repository | None = None


class _PullRequest(Struct, frozen=True):
    number: _Number
    state: Literal["open", "closed"]
    head: _Branch
    base: _Branch
    updated_at: str
    title: str = ""
    closed_at: str | None = None
    merged_at: str | None = None


class _Commit(Struct, frozen=True):
    id: str


class _MergeRequest(Struct, frozen=True):
    iid: _Number
    state: str
    source_branch: str
    target_branch: str
    target_project_id: int
    updated_at: str
    source_project_id: int | None = None
    title: str = ""
    last_commit: _Commit | None = None


class _GitHubEvent(Struct, frozen=True):
    pull_request: _PullRequest


class _GitLabEvent(Struct, frozen=True):
    object_attributes: _MergeRequest


class _Payload(Struct, frozen=True):
    """The payload fields that identify the type of event.

    Comment and review events also include the pull request, but possibly with an earlier commit.
    """

    object_kind: str = ""
    pull_request: object = None
    comment: object = None
    review: object = None
    thread: object = None


def parse_pull_request(headers: Mapping[str, str], body: bytes) -> PullRequest | None:
    """Return the pull request that a webhook describes, or None for any other event. Raises ValueError."""
    body = extract_json_payload(headers, body)
    payload = msgspec.json.decode(body, type=_Payload)
    if payload.object_kind == "merge_request":
        request = _convert_gitlab_merge_request(msgspec.json.decode(body, type=_GitLabEvent).object_attributes)
    elif payload.pull_request is None or payload.comment or payload.review or payload.thread:
        return None
    else:
        request = _convert_github_pull_request(msgspec.json.decode(body, type=_GitHubEvent).pull_request)
    # A closed or merged request counts even if its branch is gone.
    if request is None or (request.state == "open" and not request.commit):
        return None
    if request.commit and not is_commit_id(request.commit):
        field = "last_commit.id" if payload.object_kind == "merge_request" else "head.sha"
        raise ValueError(f"{field}: expected the id of a commit, got {request.commit[:80]!r}")
    return request


def _convert_github_pull_request(given: _PullRequest) -> PullRequest:
    head, base = given.head, given.base
    times = {"updated_at": given.updated_at, "closed_at": given.closed_at, "merged_at": given.merged_at}
    return PullRequest(
        number=given.number,
        state="merged" if given.merged_at else given.state,
        title=given.title[:_MAX_TITLE_LENGTH],
        branch=head.ref[:_MAX_BRANCH_LENGTH],
        target=base.ref[:_MAX_BRANCH_LENGTH],
        commit=head.sha,
        is_fork=head.repo is None or head.repo != base.repo or head.label == "",
        changed_at_s=max(_parse_time(field, text) for field, text in times.items() if text is not None),
    )


def _convert_gitlab_merge_request(given: _MergeRequest) -> PullRequest | None:
    if given.state not in _GITLAB_STATES:
        return None
    return PullRequest(
        number=given.iid,
        state=_GITLAB_STATES[given.state],
        title=given.title[:_MAX_TITLE_LENGTH],
        branch=given.source_branch[:_MAX_BRANCH_LENGTH],
        target=given.target_branch[:_MAX_BRANCH_LENGTH],
        commit="" if given.last_commit is None else given.last_commit.id,
        is_fork=given.source_project_id != given.target_project_id,
        changed_at_s=_parse_time("updated_at", given.updated_at),
    )


def _parse_time(field: str, text: str) -> float:
    """Parse RFC 3339 or GitLab's ``2025-01-02 03:04:05 UTC`` into Unix time. Raises ValueError."""
    try:
        moment = datetime.fromisoformat(text.replace(" UTC", "Z").replace(" +", "+").replace(" -", "-"))
    except ValueError:
        moment = None
    if moment is None or moment.tzinfo is None:
        raise ValueError(f"{field}: expected a time with its zone, got {text[:80]!r}")
    return moment.timestamp()
