"""The step `deploy` of pipelines whose target is a stack.

A child process runs the same code as the command line (`hivemind.deploying`), so a push deploys exactly as a person
would. It reaches this node's API by a port on loopback that is open only meanwhile, because the usual port may be at
another address, or ask for client certificates.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path

import trio

from api.auth import run_tokens
from api.auth.access import SEE_ENV
from api.auth.run_identity import TAKE_OVER, identify_run
from api.http.errors import AuthenticationFailed, PermissionDenied
from api.resources.names import get_read_need
from consensus import clock
from consensus.log.features import OBSERVED_SYNC
from consensus.model.deployment import DeploymentStatus
from consensus.model.pipeline import Pipeline
from consensus.model.pipeline_run import DEPLOY, PipelineRun
from consensus.replica.state_machine import StateMachine
from hivemind.deploying.from_checkout.start import COMMAND
from hivemind.node.stack_variables import read_variables
from runtime.backoff import Backoff
from runtime.pipelines.progress import Progress
from runtime.pipelines.stack_order import TRY_AGAIN, StackOrder
from runtime.pipelines.stack_process import run_order
from runtime.pipelines.tools import StepFailed

_MOST_TRIES = 8


class StackDeploys:
    """Deploys stacks from checkouts.

    Attributes:
        key: signs the tokens of this daemon's runs.
        api_connections: those of the child processes, for the API's server.
    """

    def __init__(self, fsm: StateMachine, open_secret: Callable[[str, str], bytes]) -> None:
        self.key = run_tokens.make_key()
        self._to_api, self.api_connections = trio.open_memory_channel[trio.SocketStream](0)
        self._fsm = fsm
        self._open_secret = open_secret

    def check_owner(self, pipeline: Pipeline, run: PipelineRun) -> None:
        """Raise StepFailed unless the stack's owner may still deploy it, and read the secrets that it names."""
        try:
            identity = identify_run(self._fsm.state, _make_claims(pipeline, run), clock.now_s())
            identity.authorise_in(SEE_ENV, pipeline.namespace)
            if pipeline.spec.secrets:
                identity.authorise_in(get_read_need("secrets"), pipeline.namespace)
        except AuthenticationFailed as error:
            raise StepFailed(error.message) from error
        except PermissionDenied as error:
            raise StepFailed(f"the stack's owner may not deploy it: {error.message}; {TAKE_OVER}") from error

    async def deploy(self, pipeline: Pipeline, run: PipelineRun, checkout: Path, progress: Progress) -> None:
        """Return when the files in `checkout` are deployed and all apps are healthy. Raises StepFailed and OSError."""
        config = pipeline.spec.stack_config
        assert config is not None
        await progress.begin(DEPLOY)
        scratch = trio.Path(checkout).with_name("scratch")
        await scratch.mkdir()
        backoff = Backoff(first_s=2.0, last_s=60.0)
        for tries in range(1, _MOST_TRIES + 1):
            await self._wait_for_rollouts(pipeline.namespace, progress)
            self.check_owner(pipeline, run)
            variables = read_variables(config, partial(self._open_secret, pipeline.secret_namespace))
            progress.hide(variables.secret_values)
            (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
            async with listener:
                order = StackOrder(
                    stack=pipeline.namespace,
                    config=config,
                    checkout=str(await trio.Path(checkout).resolve()),
                    scratch=str(await scratch.resolve()),
                    variables=variables.values,
                    port=listener.socket.getsockname()[1],
                    token=run_tokens.issue(_make_claims(pipeline, run), self.key),
                )
                progress.hide([order.token])
                code, reason, paths = await run_order(COMMAND, order, listener, self._to_api, progress)
            if {*paths} != {*pipeline.read_paths} and self._fsm.state.feature_level >= OBSERVED_SYNC:
                await progress.watch(paths, is_whole=code == 0)
            if code == 0:
                return
            if code != TRY_AGAIN or tries == _MOST_TRIES:
                raise progress.failed(reason or f"the process that deploys ended with exit code {code}")
            await progress.line(f"{reason}; trying again")
            await trio.sleep(backoff.next_s())

    async def _wait_for_rollouts(self, namespace: str, progress: Progress) -> None:
        """Wait until no app of the stack is being changed, as by a lost attempt. Paused rollouts wait for a user."""
        index, shown = self._fsm.watch.index, ""
        while rollout := self._find_rollout(namespace):
            if rollout != shown:
                shown = rollout
                await progress.line(f"waiting for {rollout}, which changes the stack now")
            index = await self._fsm.watch.wait_past(index)

    def _find_rollout(self, namespace: str) -> str:
        state = self._fsm.state
        changing = map(state.apps.__getitem__, state.changing_apps)
        found = (state.find_deployment(app) for app in changing if app.spec.namespace == namespace)
        active = (each for each in found if each is not None and each.status.active)
        return min((each.id for each in active if each.status is not DeploymentStatus.PAUSED), default="")


def _make_claims(pipeline: Pipeline, run: PipelineRun) -> run_tokens.RunClaims:
    if pipeline.owner is None:
        raise StepFailed(f"the stack's owner was deleted; {TAKE_OVER}")
    return run_tokens.RunClaims(run.id, run.attempt, pipeline.owner)
