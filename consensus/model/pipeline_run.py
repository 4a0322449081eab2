"""The runs of pipelines, and what they report."""

from __future__ import annotations

import enum
import re

from msgspec import Struct, field

from consensus.model.image import Architectures, Digest
from consensus.model.namespace import DEFAULT

CLONE, IMAGE, DEPLOY = "clone", "image", "deploy"
"""The steps that each run has, besides those with commands."""


_COMMIT_ID = re.compile("[0-9a-f]{40}|[0-9a-f]{64}")


def is_commit_id(text: str) -> bool:
    """Whether `text` is a whole id of git, by SHA-1 or SHA-256."""
    return _COMMIT_ID.fullmatch(text) is not None


class PipelineRunStatus(enum.StrEnum):
    PENDING = "pending"
    RUNNING = "running"
    SUCCESS = "success"
    FAILED = "failed"
    CANCELED = "canceled"

    @property
    def ended(self) -> bool:
        return self not in (PipelineRunStatus.PENDING, PipelineRunStatus.RUNNING)


class Commit(Struct, frozen=True):
    """A commit of the repository.

    Attributes:
        hash: "" until the repository has been read, if only the tag is known.
        message: its first line.
        tag: the tag for which it is built; "" for the commit of a branch.
    """

    hash: str = ""
    message: str = ""
    author: str = ""
    tag: str = ""


class CaseCounts(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The results in JUnit reports. `failures` names some of the failed cases, with their messages."""

    passed: int = 0
    failed: int = 0
    skipped: int = 0
    failures: list[str] = field(default_factory=list)


class ReachedStep(Struct, frozen=True):
    """A step of a run, and when it began."""

    name: str
    begun_at_s: float


class Deployed(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What a run has deployed. `deployment_id` is "" if it created the app."""

    image: str
    digest: Digest = ""
    deployment_id: str = ""


class PipelineRun(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A run of a pipeline.

    Attributes:
        number: counts the runs of the pipeline, from 1.
        reason: why it began, in one word: ``manual``, ``push``, ``schedule``, ``rerun``, ``rollback``.
        attempt: counts the nodes that the run was given to; reports of earlier ones are refused.
        steps: those that the present attempt has reached.
        commit: fixed by the first attempt.
        message: why it failed, or what it waits for.
        position: in the history of its stack, if it has ended without submitting a deploy; a `HistoryPosition`.
        deployed_by: the deploy that has made its commit run after it had failed or was cancelled; 0 if none has.
    """

    id: str
    pipeline: str
    namespace: str = DEFAULT
    number: int
    reason: str = "manual"
    created_at_s: float
    status: PipelineRunStatus = PipelineRunStatus.PENDING
    node_id: str = ""
    attempt: int = 0
    steps: list[ReachedStep] = field(default_factory=list)
    commit: Commit | None = None
    tests: CaseCounts | None = None
    deployed: Deployed | None = None
    message: str = ""
    ended_at_s: float | None = None
    position: tuple[int, int] | None = None
    deployed_by: int = 0

    @property
    def has_deployed(self) -> bool:
        """Whether its commit was deployed successfully, by the run itself or by a later repair."""
        return self.status is PipelineRunStatus.SUCCESS or bool(self.deployed_by)

    @property
    def step(self) -> str:
        """The step that it has reached."""
        return self.steps[-1].name if self.steps else CLONE

    @property
    def is_handed_over(self) -> bool:
        """Whether the deployment of its image has begun, which needs its node no more. A stack's deploy does."""
        return self.deployed is not None and bool(self.deployed.image)


class PipelineNotice(Struct, frozen=True, kw_only=True):
    """The beginning or the end of a run, until another server has heard of it.

    Attributes:
        target: the field of the pipeline that names the server: ``webhook_url`` or ``status_config``.
    """

    id: str
    target: str
    run: PipelineRun


class BuiltImage(Struct, frozen=True, kw_only=True):
    """An image of a run, as the cluster's registry holds it."""

    name: str
    digest: Digest
    architectures: Architectures = field(default_factory=list)
