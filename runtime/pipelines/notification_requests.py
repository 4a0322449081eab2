"""Builds the HTTP requests that notify other servers about a pipeline run: webhooks and commit statuses.

Does no I/O.

Sources: "Create a commit status" (GitHub), "repoCreateStatus" (Gitea, Forgejo), "Set commit pipeline status" (GitLab).
"""

import json

from msgspec import Struct

from consensus.encoding.timestamp import format_utc
from consensus.encoding.webhook_signature import sign_github_webhook
from consensus.model.commit_status import CommitStatus
from consensus.model.namespace import strip_namespace
from consensus.model.pipeline import Pipeline
from consensus.model.pipeline_run import Commit, PipelineRun, PipelineRunStatus

_MAX_DESCRIPTION_LENGTH = 140
"""GitHub rejects longer commit status descriptions."""
_STATES = {
    PipelineRunStatus.RUNNING: "pending",
    PipelineRunStatus.SUCCESS: "success",
    PipelineRunStatus.FAILED: "failure",
    PipelineRunStatus.CANCELED: "error",
}
_GITLAB_STATES = {
    PipelineRunStatus.RUNNING: "running",
    PipelineRunStatus.SUCCESS: "success",
    PipelineRunStatus.FAILED: "failed",
    PipelineRunStatus.CANCELED: "canceled",
}


class NotificationRequest(Struct, frozen=True):
    """A notification about a pipeline run, as an HTTP POST request with a JSON body.

    Attributes:
        target: the name of the pipeline setting that configures this notification.
        server_type: the software of the git server, such as ``gitlab``; "" for a webhook.
    """

    target: str
    url: str
    headers: dict[str, str]
    body: bytes
    server_type: str = ""


def build_webhook_body(pipeline: Pipeline, run: PipelineRun) -> dict[str, object]:
    """Return the JSON body that is posted to the pipeline's `webhook_url`."""
    commit, tests, deployed = run.commit or Commit(), run.tests, run.deployed
    return {
        "pipeline_id": strip_namespace(pipeline.name),
        "namespace": pipeline.namespace,
        "run_id": run.id,
        "status": run.status,
        "message": run.message,
        "commit_hash": commit.hash or None,
        "commit_message": commit.message if commit.hash else None,
        "author": commit.author if commit.hash else None,
        "tag": commit.tag or None,
        "tests": None
        if tests is None
        else {"passed": tests.passed, "failed": tests.failed, "skipped": tests.skipped, "failures": tests.failures},
        "image": None if deployed is None else deployed.image,
        "image_digest": None if deployed is None else deployed.digest,
        "start_time": format_utc(run.created_at_s),
        "end_time": None if run.ended_at_s is None else format_utc(run.ended_at_s),
    }


def build_webhook_request(pipeline: Pipeline, run: PipelineRun, secret: str) -> NotificationRequest:
    """Build the request to `webhook_url`. If there is a secret, sign the request the way GitHub does."""
    body = json.dumps(build_webhook_body(pipeline, run)).encode()
    headers = {"X-Hivemind-Delivery": f"{run.id}-{run.status}"}
    if secret:
        headers["X-Hub-Signature-256"] = f"sha256={sign_github_webhook(secret, body)}"
    return NotificationRequest("webhook_url", pipeline.spec.webhook_url, headers, body)


def build_commit_status_request(
    pipeline: Pipeline, run: PipelineRun, commit: str, target: CommitStatus, token: str
) -> NotificationRequest:
    """Build the request that sets the status of `commit` on the git server."""
    preview, description = pipeline.preview_of, _describe_run_status(run)
    # Previews of all pull requests use the same status name, so that a protected branch can require it.
    name = f"hivemind/{strip_namespace(pipeline.name)}" if preview is None else f"hivemind/{preview.stack}/preview"
    body = {"state": _STATES[run.status], "context": name, "description": description}
    headers = {"Authorization": f"Bearer {token}"}
    if target.type == "gitlab":
        # Without `ref`, GitLab picks any branch that contains the commit, and rejects a tag that is on no branch.
        ref = (run.commit or Commit()).tag or pipeline.spec.branch
        body = {"state": _GITLAB_STATES[run.status], "name": name, "description": description}
        # Previews omit `ref`: GitLab then reuses the commit's newest pipeline, the merge request's, instead of creating
        # another.
        body |= {"ref": ref} if preview is None else {}
    elif target.type == "github":
        headers |= {"Accept": "application/vnd.github+json", "X-GitHub-Api-Version": "2022-11-28"}
    else:
        headers = {"Authorization": f"token {token}"}
    if preview is not None and run.status is PipelineRunStatus.SUCCESS:
        body["target_url"] = preview.url
    url = target.url(pipeline.spec.repository_url, commit)
    return NotificationRequest("status_config", url, headers, json.dumps(body).encode(), target.type)


def _describe_run_status(run: PipelineRun) -> str:
    text = run.message.partition("\n")[0]
    if not text:
        text = f"run {run.number}"
        if run.status is PipelineRunStatus.CANCELED:
            text += " was canceled"
        elif run.ended_at_s is not None:
            text += f" took {run.ended_at_s - run.created_at_s:.0f} s"
    return text if len(text) <= _MAX_DESCRIPTION_LENGTH else f"{text[: _MAX_DESCRIPTION_LENGTH - 1]}…"
