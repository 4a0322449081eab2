"""Raft commands for build-and-deploy pipelines and their runs: user requests, leader decisions, node reports."""

from consensus.commands.base import Command, CreateRow
from consensus.model.ownership import AuthorRights, Person
from consensus.model.pipeline import Pipeline, PipelineSpec
from consensus.model.pipeline_run import BuiltImage, CaseCounts, Commit, PipelineRunStatus, RunFailure
from consensus.model.pipeline_stack import IgnoredFile
from consensus.model.ssh import PinnedHostKey


class CreatePipeline(CreateRow[Pipeline], frozen=True):
    """Create a pipeline."""


class UpdatePipeline(Command, frozen=True, omit_defaults=True):
    """Replace a pipeline's whole spec. Steps that are already running are not affected.

    `only_variables` says that the update merely reflects a change of the stack's variables, and so does not count as an
    edit.
    """

    name: str
    spec: PipelineSpec
    author_rights: AuthorRights = "nodes"
    owner: Person | None = None
    only_variables: bool = False


class DeletePipeline(Command, frozen=True):
    """Delete a pipeline and its runs. The app that it deployed stays."""

    name: str


class TriggerPipeline(Command, frozen=True):
    """Start a run for `tag`, or else for the newest commit, at a user's request."""

    name: str
    tag: str = ""


class SchedulePipeline(Command, frozen=True):
    """Start the run that is scheduled for `scheduled_at_s` (Unix seconds). Proposed by the leader."""

    name: str
    scheduled_at_s: float


class RerunPipeline(Command, frozen=True):
    """Start a run with the same commit as an earlier run, at a user's request."""

    run_id: str


class RollBackPipeline(Command, frozen=True):
    """Start a run with an earlier commit, at a user's request. The next push is deployed as usual."""

    name: str
    commit: Commit


class PinHostKey(Command, frozen=True):
    """Store the host key that a pipeline's SSH server presented on the first connection."""

    name: str
    pinned: PinnedHostKey


class SetPipelineHook(Command, frozen=True):
    """Set a pipeline's webhook, replacing any earlier one."""

    name: str
    hook: str


class PushToPipeline(Command, frozen=True, omit_defaults=True):
    """Start a run for a new commit. A second command with the same `delivery` has no effect.

    Attributes:
        before: the branch's previous commit according to the webhook, or "" if the webhook does not say. None if
            `commit` needs no check.
    """

    name: str
    delivery: str
    commit: Commit
    before: str | None = None


class ReportPoll(Command, frozen=True, omit_defaults=True):
    """Record that a node has polled the pipeline's repository or, with `error`, has failed to do so repeatedly."""

    name: str
    error: str = ""


class ReportIgnoredFile(Command, frozen=True):
    """Record that a stack's run found and ignored a file for another build method. None clears the record."""

    name: str
    file: IgnoredFile | None


class WatchStackFiles(Command, frozen=True):
    """Record the `paths` outside the stack's folder that a deploy read, so that pushes to them trigger a run.

    After a failed deploy, `is_whole` is false, and the earlier paths are kept as well.
    """

    name: str
    paths: tuple[str, ...]
    is_whole: bool


class CancelPipelineRun(Command, frozen=True, omit_defaults=True):
    """Cancel a run, at a user's request or in favour of a newer run. A deployment in progress continues."""

    run_id: str
    message: str = ""


class AssignPipelineRun(Command, frozen=True):
    """Assign a run to a node, which executes it from the beginning. Proposed by the leader."""

    run_id: str
    node_id: str


class AdvancePipelineRun(Command, frozen=True):
    """Record that a run has reached `step`. `commit` and `tests` are set once they are known."""

    run_id: str
    attempt: int
    step: str
    commit: Commit | None = None
    tests: CaseCounts | None = None


class DeployPipelineRun(Command, frozen=True):
    """Deploy the image that a run has built."""

    run_id: str
    attempt: int
    image: BuiltImage


class EndPipelineRun(Command, frozen=True):
    """End a run: successfully if there is no `reason`, and otherwise as failed. Proposed by its node or the leader."""

    run_id: str
    attempt: int
    reason: str = ""
    failure: RunFailure = ""


class EndPipelineNotice(Command, frozen=True):
    """Record that a server was notified of a run's `status`, or that the node has given up notifying it."""

    id: str
    status: PipelineRunStatus
