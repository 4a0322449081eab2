"""Commits or dry-runs the operations of a deploy plan as one atomic change."""

from collections.abc import Mapping, Sequence

from msgspec import Struct

from api.deploy_engine.plan.changes import PlannedChange
from api.dispatch.batch import Operation, dry_run_atomically, run_atomically
from api.dispatch.call import Call
from api.views.differences import FieldChange
from consensus.commands import AnyCommand
lazy from api.deploy_engine.commit.generated_secrets import permit_generated_secrets


class DeployedObject(Struct, frozen=True, kw_only=True):
    """One object of a deploy, and its change: create, update, start, restart, run, delete or none.

    Attributes:
        deployment_id: the rollout that updates the app. It may already have been in progress.
        fields: in a dry run, the fields that an update changes, compared with what is running.
    """

    kind: str
    name: str
    change: str
    deployment_id: str | None = None
    fields: list[FieldChange] = []


class DeployResult(Struct, frozen=True):
    """The result of a deploy.

    Attributes:
        warnings: ways in which the objects behave differently than their author may expect.
        deferred: the changes that wait for the deploy's last stage.
        checkpoint: the id of the checkpoint to which this deploy can be rolled back.
        deploy: the deploy's number in the stack's history.
    """

    objects: list[DeployedObject]
    warnings: list[str]
    deferred: list[DeployedObject] = []
    checkpoint: str | None = None
    deploy: int | None = None


def list_named_operations(planned: Sequence[PlannedChange]) -> list[tuple[str, Operation]]:
    """Return the plan's operations in execution order, each with a name for messages, such as ``app web``."""
    steps = [
        *((each, each.release) for each in planned),
        *((each, each.operation) for each in planned),
        *((each, operation) for each in planned for operation in each.follow_ups),
    ]
    return [(f"{each.kind} {each.name}", operation) for each, operation in steps if operation is not None]


async def dry_run_plan(
    call: Call, planned: Sequence[PlannedChange], more: Mapping[str, Operation] = {}, *, applied: bool = True
) -> None:
    if steps := [*list_named_operations(permit_generated_secrets(call, planned)), *more.items()]:
        with call.allow_old_copies():
            await dry_run_atomically(
                call, [operation for _, operation in steps], [title for title, _ in steps], applied=applied
            )


async def execute_plan(
    call: Call, planned: Sequence[PlannedChange], more: Mapping[str, Operation], records: Sequence[AnyCommand] = ()
) -> DeployResult:
    """Commit the changes and the commands in `records` atomically. Raises `ApiError`.

    `records` update the deploy history. The result includes the warnings about volumes.
    """
    steps = [*list_named_operations(permit_generated_secrets(call, planned)), *more.items()]
    operations, titles = (
        [operation for _, operation in steps],
        [*(title for title, _ in steps), *(["deploy"] * len(records))],
    )
    # `commit_plan` checks a new plan as a whole. Its later stages and rollbacks must not be refused.
    with call.allow_old_copies():
        done = await run_atomically(call, operations, titles=titles, last=records) if operations or records else []
    results = iter(done[sum(each.release is not None for each in planned) :])
    answers = [(each, None if each.operation is None else next(results).data) for each in planned]
    warnings = [
        f"volume {each.name}: {warning}"
        for each, answer in answers
        if each.kind == "volume"
        for warning in getattr(answer, "warnings", ())
    ]
    warnings += [each.warning for each in planned if each.warning]
    for title, result in zip(more, done[len(done) - len(more) :], strict=True):
        warnings += [f"{title}: {warning}" for warning in getattr(result.data, "warnings", ())]
    return DeployResult([describe_object_change(each, answer) for each, answer in answers], warnings)


def describe_object_change(planned: PlannedChange, done: object = None) -> DeployedObject:
    """Describe one object's change for the client. `done` is the response of its operation."""
    return DeployedObject(
        kind=planned.kind,
        name=planned.name,
        change=planned.verb,
        deployment_id=planned.deployment_id or getattr(done, "deployment_id", None),
    )
