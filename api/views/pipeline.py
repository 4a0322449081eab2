"""API views of CI/CD pipelines."""

from collections.abc import Mapping

from msgspec import Struct

from api.views.automation_owner import find_owner_name
from api.views.lazy_mapping import LazyMapping
from api.views.log_excerpts import format_run_message
from api.views.struct_fields import extract_struct_fields
from consensus.apply.pipeline_run import runs_of
from consensus.encoding.timestamp import format_utc
from consensus.model.commit_status import CommitStatus
from consensus.model.namespace import strip_namespace
from consensus.model.pipeline import Pipeline, PipelineBuild, PipelineDeployment, PipelineRuns, PipelineTests
from consensus.model.pipeline_cache import PipelineCache
from consensus.model.pipeline_run import PipelineRun
from consensus.model.pipeline_stack import PipelineStack
from consensus.model.pipeline_step import PipelineStep
from consensus.model.pipeline_trigger import PipelineTriggers
from consensus.model.sizes_and_durations import Duration
from consensus.model.ssh import compute_fingerprint
from consensus.store.state import State


class PipelineItem(Struct, frozen=True, kw_only=True):
    """A CI/CD pipeline.

    Attributes:
        last_run_status: pending, running, success, failed or canceled. All three `last_run_*` fields are null before
            the first run.
        last_run_message: why the last run failed.
        owner: the user on whose behalf the pipeline runs, or null.
    """

    id: str
    name: str
    namespace: str
    repository_url: str
    branch: str
    created_at: str
    updated_at: str
    last_run_status: str | None
    last_run_message: str | None
    last_run_at: str | None
    owner: str | None = None


class PipelineDetail(PipelineItem, frozen=True, kw_only=True):
    """A CI/CD pipeline with its settings.

    Attributes:
        deployment_config: null if nothing is deployed.
        webhook_url: a URL that receives a POST request when a run starts and when it ends. Empty if there is none.
        webhook_secret: the name of the secret that signs those requests.
        status_config: how commit statuses are reported to the git server, or null if they are not.
        repository_secret: the name of the secret with the repository's credentials.
        host_key_fingerprints: the fingerprints of the accepted SSH host keys. Empty before the first connection.
        poll_interval: how often the cluster polls for a new commit or tag, or null if it does not.
        trigger_config: the events that start a run.
        cache_config: the directories to cache between runs.
        run_config: the timeout of a run, and the number of runs to retain.
        steps: the commands to run in containers. Empty if `build_command` and `test_command` are used instead.
        stack_config: the files of the stack that it deploys. Null for an app's pipeline.
    """

    build_config: PipelineBuild
    deployment_config: PipelineDeployment | None
    test_config: PipelineTests
    webhook_url: str
    webhook_secret: str | None
    status_config: CommitStatus | None
    repository_secret: str | None
    poll_interval: Duration | None
    trigger_config: PipelineTriggers
    steps: list[PipelineStep]
    cache_config: PipelineCache
    run_config: PipelineRuns
    stack_config: PipelineStack | None = None
    host_key_fingerprints: list[str] = []


def map_latest_runs(state: State) -> Mapping[str, PipelineRun]:
    """Return the newest run of each pipeline, keyed by pipeline name."""
    return LazyMapping(lambda name: next(reversed(runs_of(state, name)), None), lambda: state.pipelines)


def make_pipeline_item(state: State, row: Pipeline, last: PipelineRun | None, *, shows_logs: bool) -> PipelineItem:
    return PipelineItem(
        id=strip_namespace(row.name),
        name=strip_namespace(row.name),
        namespace=row.namespace,
        repository_url=row.spec.repository_url,
        branch=row.spec.branch,
        created_at=format_utc(row.created_at_s),
        updated_at=format_utc(row.updated_at_s),
        last_run_status=None if last is None else last.status.value,
        last_run_message=None if last is None else format_run_message(last, shows_logs=shows_logs),
        last_run_at=None if last is None else format_utc(last.created_at_s),
        owner=find_owner_name(state, "pipeline", row.name),
    )


def make_pipeline_detail(state: State, row: Pipeline, last: PipelineRun | None, *, shows_logs: bool) -> PipelineDetail:
    spec = row.spec
    return PipelineDetail(
        **extract_struct_fields(PipelineItem, make_pipeline_item(state, row, last, shows_logs=shows_logs)),
        build_config=spec.build_config,
        deployment_config=spec.deployment_config,
        test_config=spec.test_config,
        webhook_url=spec.webhook_url,
        webhook_secret=spec.webhook_secret,
        status_config=spec.status_config,
        repository_secret=spec.repository_secret,
        host_key_fingerprints=[compute_fingerprint(key) for key in row.host_keys],
        poll_interval=spec.poll_interval,
        trigger_config=spec.trigger_config,
        steps=spec.steps,
        cache_config=spec.cache_config,
        run_config=spec.run_config,
        stack_config=spec.stack_config,
    )
