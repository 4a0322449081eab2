"""The daemon components that run build-and-deploy pipelines."""

from collections.abc import Awaitable, Callable
from functools import partial

from consensus.model.deployment import DeploymentStatus
from consensus.model.pipeline import Pipeline
from consensus.queries.apps.image_policy import list_namespace_security_policies
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.store.name_resolution import find_or_make_row_key
from hivemind.node.components.images import ImageComponents
from hivemind.node.core import NodeCore
from hivemind.node.git.stack_deploys import GitStackDeployer
from hivemind.node.secret_reader import SecretReader
from runtime.data_mounts.memory_folder import node_memory_folder
from runtime.engine.docker.engine import DockerEngine
from runtime.node.conditions import NodeConditions
from runtime.pipelines.deps import PipelineDeps
from runtime.pipelines.logs import READ_LOG, RunLogs
from runtime.pipelines.notification_sender import NoticePoster
from runtime.pipelines.notifier import Notifier
from runtime.pipelines.poller import POLL_ONCE, PipelinePoller
from runtime.pipelines.runner import PipelineRunner, record_progress
from runtime.ssrf_protection import UserUrlGuard
from runtime.supervision.supervisor import Component


class PipelineComponents:
    def __init__(
        self,
        core: NodeCore,
        images: ImageComponents,
        conditions: NodeConditions,
        secrets: SecretReader,
        urls: UserUrlGuard,
        caught_up: Callable[[], Awaitable[None]],
    ) -> None:
        fsm, run_logs = core.fsm, RunLogs(core.config.data_dir / "pipeline-logs")
        core.nodes.serve(READ_LOG, lambda request: run_logs.read(request.run_id, request.offset))
        self.stacks = GitStackDeployer(fsm, secrets.open)
        tools = _make_pipeline_tools(core, images, run_logs, conditions, secrets, urls)
        notifier = Notifier(
            fsm, NoticePoster(urls), node_id=core.node_id, secret=secrets.value, logs=run_logs, report=tools.report
        )
        self._runner = PipelineRunner(fsm, tools, notifier, caught_up, self.stacks)
        self._poller = PipelinePoller(fsm, tools, core.proposer, caught_up)
        core.nodes.serve(POLL_ONCE, self._poller.request_poll)

    def list_components(self) -> list[Component]:
        return [
            Component("pipelines", self._runner.run, outbound=True),
            Component("pipeline-polling", self._poller.run, outbound=True),
        ]


def _make_pipeline_tools(
    core: NodeCore,
    images: ImageComponents,
    logs: RunLogs,
    conditions: NodeConditions,
    secrets: SecretReader,
    urls: UserUrlGuard,
) -> PipelineDeps:
    def architectures(namespace: str, image: str) -> list[str]:
        held = core.fsm.state.find_registry_image(image, namespace)
        return [] if held is None else held.architectures

    def rollout(pipeline: Pipeline) -> str:
        state = core.fsm.state
        app = state.apps.get(
            find_or_make_row_key(make_namespace_lookup(state, "apps"), pipeline.namespace, pipeline.app)
        )
        found = None if app is None else state.find_active_deployment(app)
        # Ignore a paused rollout, because it waits for a user.
        return found.id if found and found.status.active and found.status is not DeploymentStatus.PAUSED else ""

    def needs_scan(namespace: str) -> bool:
        return any(policy.enforce for policy in list_namespace_security_policies(core.fsm.state, namespace))

    engine = core.engine
    return PipelineDeps(
        node_id=core.node_id,
        folder=core.config.data_dir / "pipelines",
        memory=node_memory_folder(core.identity.cluster_id, f"{core.node_id}-pipelines"),
        workspaces=engine.workspaces if isinstance(engine, DockerEngine) and core.engine_is_local else None,
        pulls=images.pulls,
        builder=images.builder,
        logs=logs,
        limits=images.step_limits,
        architectures=architectures,
        secret=secrets.value,
        report=partial(record_progress, core.proposer),
        rollout=rollout,
        needs_scan=needs_scan,
        scan=images.scans.scan,
        watch=core.fsm.watch,
        conditions=conditions,
        urls=urls,
    )
