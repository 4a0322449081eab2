"""Pipelines and their runs: requests by users, decisions by the leader and reports by nodes."""

from __future__ import annotations

from consensus.commands.base import Command, CreateRow
from consensus.model.ownership import AuthorRights, Person
from consensus.model.pipeline import Pipeline, PipelineSpec
from consensus.model.pipeline_run import BuiltImage, CaseCounts, Commit, PipelineRunStatus
from consensus.model.pipeline_stack import IgnoredFile
from consensus.model.ssh import PinnedHostKey


class CreatePipeline(CreateRow[Pipeline], frozen=True):
    """Adds a pipeline."""


class UpdatePipeline(Command, frozen=True, omit_defaults=True):
    """Replaces the whole spec. Steps that run already are not affected.

    `only_variables`: whether it only shows a change of the stack's variables, which does not count as an edit.
    """

    name: str
    spec: PipelineSpec
    author_rights: AuthorRights = "nodes"
    owner: Person | None = None
    only_variables: bool = False


class DeletePipeline(Command, frozen=True):
    """Deletes a pipeline with its runs. The app that it deployed stays."""

    name: str


class TriggerPipeline(Command, frozen=True):
    """Begins a run, at a user's request: of `tag`, or else of the newest commit."""

    name: str
    tag: str = ""


class SchedulePipeline(Command, frozen=True):
    """Begins the run that the schedule wants at `scheduled_at_s`, in Unix seconds. Sent by the leader."""

    name: str
    scheduled_at_s: float


class RerunPipeline(Command, frozen=True):
    """Begins a run with the commit of another one, at a user's request."""

    run_id: str


class RollBackPipeline(Command, frozen=True):
    """Begins a run with an earlier commit, at a user's request. The next push is deployed as usual."""

    name: str
    commit: Commit


class PinHostKey(Command, frozen=True):
    """Stores the key that a pipeline's SSH server showed at the first connection."""

    name: str
    pinned: PinnedHostKey


class SetPipelineHook(Command, frozen=True):
    """Gives a pipeline a webhook, in place of an earlier one."""

    name: str
    hook: str


class PushToPipeline(Command, frozen=True, omit_defaults=True):
    """Begins a run for a new commit. A second command with the same `delivery` has no effect.

    Attributes:
        before: the commit that a webhook says the branch had; "" if it does not say. None if `commit` needs no check.
    """

    name: str
    delivery: str
    commit: Commit
    before: str | None = None


class ReportPoll(Command, frozen=True, omit_defaults=True):
    """A node has read the pipeline's repository; or with `error`, has failed to several times in a row."""

    name: str
    error: str = ""


class ReportIgnoredFile(Command, frozen=True):
    """A run of a stack has found a file for another build method, or None if there is no longer one."""

    name: str
    file: IgnoredFile | None


class WatchStackFiles(Command, frozen=True):
    """A deploy has read `paths` of the repository outside of the stack's folder, so pushes that change them count.

    After a deploy that has failed, `is_whole` is false, and the earlier paths stay.
    """

    name: str
    paths: tuple[str, ...]
    is_whole: bool


class CancelPipelineRun(Command, frozen=True, omit_defaults=True):
    """Ends a run, at a user's request or for a newer run. A deployment that has begun goes on."""

    run_id: str
    message: str = ""


class AssignPipelineRun(Command, frozen=True):
    """The leader's decision that a node executes a run, from its beginning."""

    run_id: str
    node_id: str


class AdvancePipelineRun(Command, frozen=True):
    """A run has reached `step`, as its node reports. `commit` and `tests` are set when they become known."""

    run_id: str
    attempt: int
    step: str
    commit: Commit | None = None
    tests: CaseCounts | None = None


class DeployPipelineRun(Command, frozen=True):
    """Deploys the image of a run."""

    run_id: str
    attempt: int
    image: BuiltImage


class EndPipelineRun(Command, frozen=True):
    """Ends a run: a success without a `reason`, and a failure with one. Sent by its node, or by the leader."""

    run_id: str
    attempt: int
    reason: str = ""


class EndPipelineNotice(Command, frozen=True):
    """A server has heard that a run is in the state `status`, or its node has given up."""

    id: str
    status: PipelineRunStatus
