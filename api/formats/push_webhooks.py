"""Authenticates and parses push webhooks from GitHub, Gitea, Forgejo and GitLab. Does no I/O.

Most of these servers do not sign a timestamp, so repeated deliveries are recognised by their IDs.

Sources: "Validating webhook deliveries" (GitHub), "Webhooks" (Gitea, Forgejo), "Webhook events: delivery headers"
(GitLab), "Standard Webhooks".
"""

import base64
import hmac
from collections.abc import Mapping
from urllib.parse import parse_qs

import msgspec
from msgspec import Struct

from consensus.encoding.webhook_signature import sign_github_webhook, sign_standard_webhook
from consensus.model.pipeline import Pipeline
from consensus.model.pipeline_run import Commit, is_commit_id

_HEX_SIGNATURES = ("x-forgejo-signature", "x-gitea-signature")
_DELIVERIES = (
    "x-github-delivery",
    "x-forgejo-delivery",
    "x-gitea-delivery",
    "idempotency-key",
    "webhook-id",
    "x-gitlab-event-uuid",
)
_MAX_ID_LENGTH = 200
_MAX_TIMESTAMP_LENGTH = 12
_TOLERANCE_S = 300.0
"""Maximum age of a request with a signed timestamp, as the Standard Webhooks specification recommends."""
MAX_PAYLOAD_BYTES = 25 * 1000 * 1000
"""Maximum payload size. GitHub sends nothing larger."""
_BRANCH, _TAG = "refs/heads/", "refs/tags/"
_MAX_COMMITS = 2048
_MAX_FILES = 3000
"""GitHub silently omits commits and files beyond these limits."""


class _Author(Struct, frozen=True):
    name: str = ""


class _Commit(Struct, frozen=True):
    id: str = ""
    message: str = ""
    author: _Author = _Author()
    added: list[str] | None = None
    modified: list[str] | None = None
    removed: list[str] | None = None


class _Payload(Struct, frozen=True):
    """The push payload fields common to all four servers, plus those that indicate a truncated payload.

    Attributes:
        checkout_sha: the commit of an annotated tag, whose own ID is in `after`. Only GitLab sets it; the others use
            `head_commit`.
        total_commits, total_commits_count: the total number of commits, of which `commits` may list only some (Gitea
            and GitLab).
        forced: whether this was a force push; only GitHub reports it.
    """

    ref: str = ""
    before: str = ""
    after: str = ""
    checkout_sha: str | None = None
    head_commit: _Commit | None = None
    commits: list[_Commit] | None = None
    total_commits: int | None = None
    total_commits_count: int | None = None
    forced: bool | None = None

    def list_changed_paths(self) -> list[str] | None:
        """Return the files that the pushed commits change, or None if the payload's list may be incomplete."""
        commits = self.commits or []
        total = self.total_commits or self.total_commits_count or len(commits)
        if not commits or total > len(commits) or len(commits) >= _MAX_COMMITS or self.forced:
            return None
        lists = [files or [] for each in commits for files in (each.added, each.modified, each.removed)]
        if not self.before.strip("0") or not any(lists) or any(len(files) >= _MAX_FILES for files in lists):
            return None
        return [path for files in lists for path in files]


class Push(Struct, frozen=True):
    """A git push, either to `branch`, or of the tag `commit.tag`.

    Attributes:
        paths: the changed files; None if unknown.
        may_be_forced: whether this may be a force push. `paths` does not include the files of dropped commits.
        before: the branch's previous commit; "" if unknown.
    """

    branch: str
    commit: Commit
    paths: list[str] | None = None
    may_be_forced: bool = False
    before: str = ""

    def may_drop_watched_changes(self, pipeline: Pipeline) -> bool:
        """Return whether this may be a force push that drops earlier commits to the paths that the pipeline watches."""
        return self.may_be_forced and self.branch == pipeline.spec.branch and bool(pipeline.effective_triggers.paths)

    def explain_why_no_run_starts(self, pipeline: Pipeline) -> str:
        """Return why this push triggers no run of `pipeline`, or "" if it does. Slow with thousands of files."""
        spec, triggers, tag = pipeline.spec, pipeline.effective_triggers, self.commit.tag
        if triggers.tags:
            return "" if tag and triggers.matches_tag(tag) else f"no new tag that matches {', '.join(triggers.tags)}"
        if self.branch != spec.branch:
            return f"no push to branch {spec.branch}"
        if self.paths is not None and not triggers.matches_changes(self.paths):
            return "no changed file matches the paths of the pipeline"
        return ""


def format_standard_webhook_secret(secret: str) -> str:
    """Convert the hexadecimal `secret` to the format of the Standard Webhooks specification."""
    return f"whsec_{base64.b64encode(bytes.fromhex(secret)).decode()}"


def is_authentic(headers: Mapping[str, str], body: bytes, secret: str, now_s: float) -> bool:
    """Return whether the request proves knowledge of `secret`. `now_s` is Unix time.

    Only the first supported signature or token header that is present is checked.
    """
    if "webhook-signature" in headers:
        return _has_standard_signature(headers, body, bytes.fromhex(secret), now_s)
    digest = sign_github_webhook(secret, body)
    if "x-hub-signature-256" in headers:
        return _equals_constant_time(headers["x-hub-signature-256"], f"sha256={digest}")
    for name in _HEX_SIGNATURES:
        if name in headers:
            return _equals_constant_time(headers[name], digest)
    return _equals_constant_time(headers.get("x-gitlab-token", ""), secret)


def _has_standard_signature(headers: Mapping[str, str], body: bytes, key: bytes, now_s: float) -> bool:
    sent_at = headers.get("webhook-timestamp", "")
    if not sent_at.isdecimal() or len(sent_at) > _MAX_TIMESTAMP_LENGTH or abs(now_s - int(sent_at)) > _TOLERANCE_S:
        return False
    expected = sign_standard_webhook(key, headers.get("webhook-id", ""), sent_at, body)
    # The header has several signatures while a token is being rotated.
    return any(_equals_constant_time(given, expected) for given in headers["webhook-signature"].split())


def _equals_constant_time(given: str, expected: str) -> bool:
    return hmac.compare_digest(given.encode(errors="replace"), expected.encode())


def get_delivery_id(headers: Mapping[str, str]) -> str:
    """Return the delivery ID, which stays the same across redeliveries, or "" if the sender gives none."""
    return next((headers[name][:_MAX_ID_LENGTH] for name in _DELIVERIES if name in headers), "")


def extract_json_payload(headers: Mapping[str, str], body: bytes) -> bytes:
    """Return the event's JSON, extracting it from a form field if it was sent form-encoded."""
    if headers.get("content-type", "").startswith("application/x-www-form-urlencoded"):
        return parse_qs(body.decode(errors="replace")).get("payload", [""])[0].encode()
    return body


def parse_push(headers: Mapping[str, str], body: bytes) -> Push | None:
    """Parse the push of a commit or a tag. Return None for other events and for deletions. Raises ValueError."""
    payload = msgspec.json.decode(extract_json_payload(headers, body), type=_Payload)
    if not payload.ref.startswith((_BRANCH, _TAG)) or not payload.after.strip("0"):
        return None
    tag = payload.ref.removeprefix(_TAG) if payload.ref.startswith(_TAG) else ""
    known = [payload.head_commit] if payload.head_commit is not None else payload.commits or []
    of_tag = payload.checkout_sha or (payload.head_commit or _Commit()).id if tag else ""
    commit_id = of_tag or payload.after
    if not is_commit_id(commit_id):
        raise ValueError(f"after: expected the id of a commit, got {commit_id[:80]!r}")
    commit = next((each for each in known if each.id == commit_id), _Commit())
    about = Commit(commit_id, commit.message.partition("\n")[0][:200], commit.author.name[:200], tag=tag)
    if tag:
        return Push("", about)
    before = payload.before if is_commit_id(payload.before) else ""
    return Push(payload.ref.removeprefix(_BRANCH), about, payload.list_changed_paths(), payload.forced is None, before)
