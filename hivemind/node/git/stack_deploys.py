"""Runs the `deploy` step of Git pipelines that deploy a whole stack.

A child process runs the same code as the CLI (`hivemind.deploying`), so a push deploys exactly as a user would. The
child reaches this node's API through a loopback port that is open only during the deploy, because the normal port may
be on another address or require client certificates.
"""

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from pathlib import Path

import structlog
import trio
from msgspec.structs import replace

from api.http.errors import AuthenticationFailed, Conflict, PermissionDenied
from consensus import clock
from consensus.apply.pipeline_run import runs_of
from consensus.apply.rollout import is_in_monitoring_phase
from consensus.authorization.access import VIEW_ENV
from consensus.log.feature_levels import (
    IGNORED_FILES,
    OBSERVED_SYNC,
    OWNERS,
    SECRET_REFERENCES,
    STORED_DECISIONS,
    WHOLE_DEPLOYS,
)
from consensus.model.deployment import DeploymentStatus
from consensus.model.pipeline import Pipeline
from consensus.model.pipeline_run import DEPLOY, PipelineRun
from consensus.model.pipeline_stack import PipelineStack
from consensus.model.secret import SecretUnavailable
from consensus.model.stack_deploy import StackDeployStatus
from consensus.model.stack_settings import StackSettings
from consensus.queries.apps.unresolved_secret_references import OpenSecret
from consensus.queries.deploys.stack_deploys import find_deploy_in_progress, list_deploys
from consensus.queries.security import owner_authorization
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from hivemind.deploying.sops import KEY_VARIABLE
from hivemind.git_deploy_worker.start import COMMAND
from hivemind.orchestrator.stacks.stack_deploys import make_rollback_or_fail_command
from runtime.backoff import Backoff
from runtime.pipelines.deploy_process_protocol import FAILURES, RETRY_EXIT_CODE, DeployRequest
from runtime.pipelines.deps import StepFailed
from runtime.pipelines.progress import AttemptProgress
from runtime.pipelines.stack_deploy_process import run_deploy_process
from runtime.preloading import preloaded
lazy from api.auth import pipeline_run_tokens
lazy from api.auth.pipeline_run_identity import build_run_identity, format_take_ownership_hint
lazy from api.deploy_engine.settings.store import read_settings_with_secret_values
lazy from api.formats.helm.releases import find_release_secret
lazy from api.resources.name_resolution import get_read_permission
lazy from api.stacks.source.deploy_method_history import DeployMethodHistory
lazy from api.stacks.source.method_choice import MethodChanged, choose_deploy_method

log = structlog.get_logger()

_MAX_ATTEMPTS = 8


class GitStackDeployer:
    """Deploys stacks from Git checkouts.

    Attributes:
        key: signs the API tokens of the pipeline runs on this daemon.
        api_connections: the child processes' connections, which the API server accepts.
    """

    def __init__(self, fsm: StateMachine, open_secret: OpenSecret) -> None:
        self.key = pipeline_run_tokens.generate_signing_key()
        self._to_api, self.api_connections = trio.open_memory_channel[trio.SocketStream](0)
        self._fsm = fsm
        self._open_secret = open_secret

    def check_owner_permissions(self, pipeline: Pipeline, run: PipelineRun) -> None:
        """Raise `StepFailed` unless the stack's owner may still deploy it and read the secrets that it uses."""
        try:
            identity = build_run_identity(
                self._fsm.state, _make_run_token_claims(self._fsm.state, pipeline, run), clock.now_s()
            )
            identity.authorise_in_namespace(VIEW_ENV, pipeline.namespace)
            if pipeline.spec.secrets:
                identity.authorise_in_namespace(get_read_permission("secrets"), pipeline.namespace)
        except AuthenticationFailed as error:
            raise StepFailed(error.message) from error
        except PermissionDenied as error:
            advice = format_take_ownership_hint(self._fsm.state, pipeline)
            raise StepFailed(f"the stack's owner may not deploy it: {error.message}; {advice}") from error

    @preloaded
    async def deploy(
        self,
        pipeline: Pipeline,
        run: PipelineRun,
        checkout: Path,
        commit_variables: Mapping[str, str],
        progress: AttemptProgress,
        is_superseded: Callable[[], Awaitable[bool]],
    ) -> None:
        """Deploy the files in `checkout`, and wait until the deploy succeeds. Raises `StepFailed` or `OSError`.

        A retry resumes the deploy that the run has already submitted, so no migration runs twice.
        """
        await progress.begin(DEPLOY)
        root, config = Path(await trio.Path(checkout).resolve()), None
        scratch = trio.Path(checkout).with_name("scratch")
        await scratch.mkdir()
        backoff = Backoff(first_s=2.0, last_s=60.0)
        for tries in range(1, _MAX_ATTEMPTS + 1):
            await self._wait_for_blocking_rollouts(run, progress)
            self.check_owner_permissions(pipeline, run)
            settings = self._read_stack_settings(pipeline.namespace)
            progress.add_secrets_to_mask([value for _, value in settings.secret_variables])
            age_keys, values = settings.all_variables.get(KEY_VARIABLE), _select_pipeline_variables(settings)
            has_references = self._fsm.state.feature_level >= SECRET_REFERENCES
            config = config or await self._choose_build_method(pipeline, run, root, settings, progress)
            (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
            async with listener:
                request = DeployRequest(
                    stack=pipeline.namespace,
                    config=config,
                    checkout=str(root),
                    scratch=str(await scratch.resolve()),
                    variables={} if has_references else values,
                    secret_values=settings.referenced_secret_values,
                    commit_variables=dict(commit_variables),
                    run_id=run.id,
                    age_keys="" if age_keys is None else age_keys.value,
                    port=listener.socket.getsockname()[1],
                    token=pipeline_run_tokens.issue(_make_run_token_claims(self._fsm.state, pipeline, run), self.key),
                )
                progress.add_secrets_to_mask([request.token])
                give_way = partial(self._end_when_superseded, run, progress, is_superseded)
                code, reason, paths = await run_deploy_process(
                    COMMAND, request, listener, self._to_api, progress, give_way
                )
            if {*paths} != {*pipeline.read_paths} and self._fsm.state.feature_level >= OBSERVED_SYNC:
                await progress.watch(paths, is_whole=code == 0)
            if code == 0:
                return
            if code != RETRY_EXIT_CODE or tries == _MAX_ATTEMPTS:
                reason = reason or f"the deploy process exited with code {code}"
                raise progress.make_step_failure(reason, FAILURES.get(code, "other"))
            await progress.append_log_line(f"{reason}; trying again")
            await trio.sleep(backoff.next_delay_s())

    async def _choose_build_method(
        self, pipeline: Pipeline, run: PipelineRun, root: Path, settings: StackSettings, progress: AttemptProgress
    ) -> PipelineStack:
        """Return the pipeline's config with the build method for this run, and report any file that it ignores.

        Raises `StepFailed` if the method cannot be chosen.
        """
        state = self._fsm.state
        stack = pipeline.namespace if pipeline.preview_of is None else pipeline.preview_of.stack
        stored = DeployMethodHistory(state, stack, settings, self._open_secret)
        choose = partial(
            choose_deploy_method,
            names_compose_file="COMPOSE_FILE" in settings.all_variables,
            has_build_method=settings.build.build_method is not None,
        )
        try:
            choice = await trio.to_thread.run_sync(choose, pipeline, run, root, stored)
        except (MethodChanged, SecretUnavailable) as error:
            raise progress.make_step_failure(str(error)) from error
        if choice.warning:
            await progress.append_log_line(f"warning: {choice.warning}")
        # A rollback does not read the newest commit.
        is_news = choice.ignored != pipeline.ignored_file and run.reason != "rollback"
        if is_news and state.feature_level >= IGNORED_FILES:
            await progress.report_ignored_file(choice.ignored)
        return choice.config

    def _read_stack_settings(self, stack: str) -> StackSettings:
        """Return the stack's current settings, which may be newer than the run. Raises `StepFailed`."""
        try:
            settings = read_settings_with_secret_values(self._fsm.state, self._open_secret, stack)
        except SecretUnavailable as error:
            raise StepFailed(str(error)) from error
        except Conflict as error:
            raise StepFailed(error.message) from error
        if settings.unreadable:
            raise StepFailed("; ".join(f"{field}: {error}" for field, error in settings.unreadable.items()))
        return settings

    async def _end_when_superseded(
        self, run: PipelineRun, progress: AttemptProgress, is_superseded: Callable[[], Awaitable[bool]]
    ) -> None:
        """Wait until the pipeline has a newer run, and then mark this waiting run as superseded.

        The newer run may be the revert of a broken push. A webhook can arrive after this run has already cloned the
        pushed commit; such a push brings nothing new and does not end this run.
        """
        index, newer = self._fsm.watch.index, run
        while True:
            while (found := _find_newer_run(self._fsm.state, newer)) is None:
                index = await self._fsm.watch.wait_past_index(index)
            newer = found
            if newer.reason != "push" or newer.commit is not None or await is_superseded():
                break
        try:
            await progress.cancel_as_superseded(newer)
        except StepFailed as refusal:
            log.info("pipeline_run_ended_elsewhere", run=run.id, reason=str(refusal))

    async def _wait_for_blocking_rollouts(self, run: PipelineRun, progress: AttemptProgress) -> None:
        """Wait for rollouts that would make the cluster reject the deploy, such as a user's `app update`.

        Deploys of Helm charts cannot be queued. If an earlier push's rollouts block such a deploy, they are rolled back
        first, because they may be broken and take minutes to fail.
        """
        index, shown = self._fsm.watch.index, ""
        while awaited := min(_list_blocking_rollouts(state := self._fsm.state, run), default=""):
            if awaited != shown:
                shown = awaited
                await progress.append_log_line(f"waiting for {shown}, which is changing the stack")
            row = find_deploy_in_progress(state, run.namespace) if _is_helm_release(state, run.namespace) else None
            if row is not None and row.source.run_id and row.status is StackDeployStatus.APPLYING:
                command = make_rollback_or_fail_command(state, row, f"cancelled by run {run.number}")
                try:
                    await progress.cancel_unfinished_stack_deploy(
                        replace(command, cancels=state.feature_level >= STORED_DECISIONS)
                    )
                except StepFailed as refusal:
                    await progress.append_log_line(
                        f"deploy {row.number} of an earlier run was not cancelled: {refusal}"
                    )
            index = await self._fsm.watch.wait_past_index(index)


def _select_pipeline_variables(settings: StackSettings) -> dict[str, str]:
    """Return the values of the variables that are visible in the pipeline.

    The stack's own secret variables and the age decryption key are omitted.
    """
    own = {name for name, each in settings.variables.items() if each.is_secret and not each.secret}
    return {name: each.value for name, each in settings.all_variables.items() if name not in {*own, KEY_VARIABLE}}


def _find_newer_run(state: State, run: PipelineRun) -> PipelineRun | None:
    if state.feature_level < WHOLE_DEPLOYS:
        return None
    newer = (each for each in runs_of(state, run.pipeline) if each.number > run.number and not each.status.ended)
    return next((each for each in newer if each.reason != "schedule"), None)


def _is_helm_release(state: State, stack: str) -> bool:
    return find_release_secret(state, stack, stack) is not None


def _list_blocking_rollouts(state: State, run: PipelineRun) -> list[str]:
    """Return the rollouts in progress that block the run's deploy, because it cannot be queued behind them.

    Paused rollouts are omitted, because they wait for a user.
    """
    stack, rows = run.namespace, list_deploys(state, run.namespace)
    if any(row.source.run_id == run.id for row in rows):
        return []
    is_chart = _is_helm_release(state, stack)
    if is_chart and rows and rows[-1].status is StackDeployStatus.ROLLING_BACK and rows[-1].rollback_changes is None:
        return [f"the rollback of deploy {rows[-1].number}"]
    changes = (each for row in rows for each in (*row.changes, *(row.rollback_changes or ())))
    queued_behind = set() if is_chart else {each.deployment_id for each in changes}
    changing = map(state.apps.__getitem__, state.changing_apps)
    found = (state.find_active_deployment(app) for app in changing if app.spec.namespace == stack)
    active = (each for each in found if each is not None and each.status.active and each.id not in queued_behind)
    return [
        each.id
        for each in active
        if each.status is not DeploymentStatus.PAUSED and not is_in_monitoring_phase(state, each)
    ]


def _make_run_token_claims(state: State, pipeline: Pipeline, run: PipelineRun) -> pipeline_run_tokens.RunClaims:
    """Return the API token claims for a run of `pipeline`. Raises `StepFailed`.

    The `pipeline` row may be outdated, so the owner is looked up in `state`.
    """
    owner = owner_authorization.find_owner(state, "pipeline", pipeline.name)
    if owner is None:
        raise StepFailed(f"the stack's owner was deleted; {format_take_ownership_hint(state, pipeline)}")
    if state.feature_level < OWNERS and pipeline.owner is not None:
        owner = pipeline.owner
    return pipeline_run_tokens.RunClaims(run.id, run.attempt, owner)
