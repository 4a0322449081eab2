"""The dependencies that all pipeline runs on a node share, and helpers that open a pipeline's repository."""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from pathlib import Path
from typing import Protocol

from msgspec import Struct

from consensus.commands import AnyCommand, PinHostKey
from consensus.model.namespace import format_for_command
from consensus.model.pipeline import Pipeline
from consensus.model.pipeline_run import RunFailure
from consensus.model.ssh import PinnedHostKey, parse_ssh_address
from consensus.replica.watch import AppliedIndexWatch
from runtime.data_mounts.memory_folder import MemoryFolder
from runtime.engine.docker.build_step_cgroups import StepLimits
from runtime.engine.docker.pipeline_workspaces import DockerWorkspaces
from runtime.engine.image_build import BuildEvent, BuildRequest
from runtime.images.image_pulls import ImagePuller
from runtime.node.conditions import NodeConditions
from runtime.pipelines.deploy_keys import DeployKey, is_private_key
from runtime.pipelines.git_urls import CheckoutFailed
from runtime.pipelines.logs import RunLogs
from runtime.ssrf_protection import UserUrlGuard
lazy from runtime.pipelines.checkout import Repository


class StepFailed(Exception):
    """A step failed, which ends the pipeline run. The message says why."""

    def __init__(self, message: str, failure: RunFailure = "other") -> None:
        super().__init__(message)
        self.failure: RunFailure = failure


class Builder(Protocol):
    """The interface for building images on this node, implemented by `runtime.builds.node_builder.NodeBuilder`."""

    async def build(
        self, request: BuildRequest, context: AsyncIterator[bytes], emit: Callable[[BuildEvent], Awaitable[None]]
    ) -> None: ...


class PipelineDeps(Struct, frozen=True, kw_only=True):
    """The dependencies that all pipeline runs on a node share.

    Attributes:
        memory: an in-memory folder for the secret files of steps.
        workspaces: None if the node's container engine is not Docker on this machine.
        architectures: returns the architectures of an image stored in the cluster, by namespace and name.
        limits: returns the resource limits for a step's container, by namespace.
        secret: returns the value of a secret, by namespace and name. Raises LookupError.
        report: proposes a command, and raises StepFailed if the cluster rejects it.
        rollout: returns the deployment in progress for the pipeline's app, or "".
        needs_scan: returns whether security policies apply to the images of a namespace.
        scan: scans an image in a namespace, and stores the result in the cluster. Raises GatewayError.
        watch: signals changes of the cluster state.
    """

    node_id: str
    folder: Path
    memory: MemoryFolder
    workspaces: DockerWorkspaces | None
    pulls: ImagePuller
    builder: Builder
    logs: RunLogs
    limits: Callable[[str], StepLimits]
    architectures: Callable[[str, str], list[str]]
    secret: Callable[[str, str], bytes]
    report: Callable[[AnyCommand], Awaitable[None]]
    rollout: Callable[[Pipeline], str]
    needs_scan: Callable[[str], bool]
    scan: Callable[[str, str], Awaitable[object]]
    watch: AppliedIndexWatch
    conditions: NodeConditions
    urls: UserUrlGuard


def open_pipeline_repository(pipeline: Pipeline, tools: PipelineDeps) -> Repository:
    """Return the pipeline's git repository, with the credentials from its secret.

    Raises CheckoutFailed if the secret is missing, or is the wrong kind of credential for the URL.
    """
    name, login = pipeline.spec.repository_secret, ""
    if name is not None:
        try:
            login = tools.secret(pipeline.secret_namespace, name).decode("utf-8-sig").strip()
        except (LookupError, UnicodeDecodeError) as error:
            raise CheckoutFailed(f"repository_secret: {error}") from error
    url = pipeline.spec.repository_url

    async def pin(host_key: str) -> None:
        address = parse_ssh_address(url)
        assert address is not None
        try:
            await tools.report(PinHostKey(pipeline.name, PinnedHostKey(address.server, host_key)))
        except StepFailed as error:
            raise CheckoutFailed(str(error)) from error

    way_out = f"`hivemind pipeline update {format_for_command(pipeline.name, pipeline.namespace)} --host-key KEY`"
    return open_repository(url, login, tools.urls, pipeline.host_keys, pin, way_out)


def open_repository(
    url: str,
    login: str,
    urls: UserUrlGuard,
    host_keys: Sequence[str],
    pin: Callable[[str], Awaitable[None]],
    way_out: str,
) -> Repository:
    """Return the git repository at `url`, using `login` as an access token or an SSH key.

    For SSH, `host_keys` are the trusted host keys, `pin` stores a new one, and `way_out` tells the user how to accept a
    changed one. Raises CheckoutFailed if `login` is the wrong kind of credential for the URL.
    """
    if parse_ssh_address(url) is None:
        if is_private_key(login):
            raise CheckoutFailed(
                "repository_secret: expected an access token, got an SSH key, which needs an SSH address"
            )
        return Repository(url, login, urls)
    if not is_private_key(login):
        raise CheckoutFailed("repository_secret: expected a private SSH key, such as `hivemind secret keygen` makes")
    return Repository(url, "", urls, key=DeployKey(login, host_keys, pin, way_out))
