"""API views of the preview environments of pull requests."""

from msgspec import Struct

from api.views.log_excerpts import format_run_message
from consensus.apply.pipeline_run import runs_of
from consensus.encoding.timestamp import format_utc
from consensus.model.pipeline_run import PipelineRunStatus
from consensus.model.preview import Preview
from consensus.queries.deploys.git_stacks import find_stack_pipeline
from consensus.queries.stacks.previews import find_expiry_s
from consensus.store.state import State
from consensus.store.tables import list_keys

_STATUS_BY_RUN_STATUS = {
    PipelineRunStatus.SUCCESS: "deployed",
    PipelineRunStatus.FAILED: "failed",
    PipelineRunStatus.CANCELED: "canceled",
}


class PreviewItem(Struct, frozen=True, kw_only=True):
    """The preview environment of a pull request.

    Attributes:
        number: the pull request's number.
        name: the name of the preview's stack, namespace, pipeline and tenant.
        commit_hash: the pull request's latest commit.
        fork: whether the pull request comes from a fork.
        status: waiting, deploying, deployed, failed, canceled, ending or ended.
        message: what the preview is waiting for, or why it failed or ended.
        urls: the URLs of its apps, with the main app's first.
        run_id: the ID of its latest pipeline run.
        expires_at: when the preview ends, unless the pull request gets a new commit.
    """

    number: int
    name: str
    title: str
    branch: str
    commit_hash: str
    fork: bool
    status: str
    message: str
    urls: list[str]
    run_id: str | None
    expires_at: str | None


def make_preview_item(state: State, row: Preview, *, shows_logs: bool) -> PreviewItem:
    status: str = "ending" if row.status == "ended" and row.has_namespace else row.status
    message, run_id = row.message, None
    urls: list[str] = []
    pipeline = find_stack_pipeline(state, row.id) if row.status == "active" else None
    if pipeline is not None and pipeline.preview_of is not None:
        run = runs_of(state, pipeline.name)[-1]
        status, run_id = _STATUS_BY_RUN_STATUS.get(run.status, "deploying"), run.id
        message = format_run_message(run, shows_logs=shows_logs)
        port = "".join(pipeline.preview_of.url.removeprefix("https://").partition(":")[1:])
        domains = {domain for key in list_keys(state, "apps", row.id) for domain in state.apps[key].spec.domains}
        urls = sorted((f"https://{domain}{port}" for domain in domains), key=lambda url: (len(url), url))
    expiry_s, request = find_expiry_s(state, row), row.request
    return PreviewItem(
        number=request.number,
        name=row.id,
        title=request.title,
        branch=request.branch,
        commit_hash=request.commit,
        fork=request.is_fork,
        status=status,
        message=message,
        urls=urls,
        run_id=run_id,
        expires_at=None if expiry_s is None else format_utc(expiry_s),
    )
