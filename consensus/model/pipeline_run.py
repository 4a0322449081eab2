"""The stored state and results of CI/CD pipeline runs."""

import enum
import re
from typing import Literal

from msgspec import Struct, field

from consensus.model.image import Architectures, Digest
from consensus.model.moment import Moment
from consensus.model.namespace import DEFAULT

CLONE, IMAGE, DEPLOY = "clone", "image", "deploy"
"""The built-in steps that every run has in addition to its command steps."""


_COMMIT_ID = re.compile("[0-9a-f]{40}|[0-9a-f]{64}")


def is_commit_id(text: str) -> bool:
    """Return whether `text` is a full git commit id, either SHA-1 or SHA-256."""
    return _COMMIT_ID.fullmatch(text) is not None


RunFailure = Literal["", "build", "conflict", "other"]
"""The kind of a run's failure: an image was not built, another operation refused the deploy, or anything else.

It is "" if the run has not failed on its node, or has failed below feature level 9.
"""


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
    """A commit in the pipeline's repository.

    Attributes:
        hash: the commit id; "" if only the tag is known and the repository has not been read yet.
        message: the first line of the commit message.
        tag: the tag being built; "" for a commit on a branch.
    """

    hash: str = ""
    message: str = ""
    author: str = ""
    tag: str = ""


class CaseCounts(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Test counts from JUnit reports. `failures` lists some of the failed test cases with their messages."""

    passed: int = 0
    failed: int = 0
    skipped: int = 0
    failures: list[str] = field(default_factory=list)


class StartedStep(Struct, frozen=True):
    """A step that a run has started, with its start time."""

    name: str
    begun_at_s: float


class DeployedImage(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The image that a run deployed. `deployment_id` is "" if the run created the app."""

    image: str
    digest: Digest = ""
    deployment_id: str = ""


class PipelineRun(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One run of a pipeline.

    Attributes:
        number: the run's sequence number within the pipeline, starting at 1.
        reason: the trigger: ``manual``, ``push``, ``schedule``, ``rerun`` or ``rollback``.
        attempt: how many times the run has been assigned to a node. Reports from earlier attempts are refused.
        steps: the steps that the current attempt has started.
        commit: the commit being built, fixed by the first attempt.
        message: why the run failed, or what it is waiting for.
        position: the run's `HistoryPosition` in its stack's history, if the run ended without submitting a deploy.
        deployed_by: for a failed or cancelled run, the number of a later deploy that installed the same commit; 0 if
            none.
        created_index, ended_index: see `Moment`.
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
    steps: list[StartedStep] = field(default_factory=list)
    commit: Commit | None = None
    tests: CaseCounts | None = None
    deployed: DeployedImage | None = None
    message: str = ""
    ended_at_s: float | None = None
    position: tuple[int, int] | None = None
    deployed_by: int = 0
    created_index: int = 0
    ended_index: int = 0
    failure: RunFailure = ""

    @property
    def has_deployed(self) -> bool:
        """Whether the run's commit was deployed successfully, by the run itself or by a later repair."""
        return self.status is PipelineRunStatus.SUCCESS or bool(self.deployed_by)

    @property
    def step(self) -> str:
        """The name of the step that the run most recently started."""
        return self.steps[-1].name if self.steps else CLONE

    @property
    def has_begun_deployment(self) -> bool:
        """Whether the image's deployment has started, so that the run no longer needs its node.

        A run that deploys a stack needs its node until the end.
        """
        return self.deployed is not None and bool(self.deployed.image)

    @property
    def creation(self) -> Moment:
        return Moment(self.created_at_s, self.created_index)

    @property
    def end(self) -> Moment:
        return Moment(self.ended_at_s or 0.0, self.ended_index)


class PipelineNotice(Struct, frozen=True, kw_only=True):
    """A pending notification to an external server that a run has started or ended.

    Attributes:
        target: the pipeline field that names the server: ``webhook_url`` or ``status_config``.
    """

    id: str
    target: str
    run: PipelineRun


class BuiltImage(Struct, frozen=True, kw_only=True):
    """An image that a run built and stored in the cluster's registry."""

    name: str
    digest: Digest
    architectures: Architectures = field(default_factory=list)
