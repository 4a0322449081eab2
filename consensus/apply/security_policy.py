"""Applies commands for image security policies, and checks specs' images against those policies."""

from consensus.apply import generic_rows
from consensus.apply.draft import Draft
from consensus.commands import DeleteSecurityPolicy, UpdateSecurityPolicy
from consensus.model.security_policy import DEFAULT
from consensus.model.update_strategy import Strategy
from consensus.model.workload import WorkloadSpec
from consensus.outcomes import AnyOutcome, Refusal, conflict
from consensus.queries.apps import image_policy


def update(draft: Draft, command: UpdateSecurityPolicy) -> AnyOutcome:
    if command.row.id == DEFAULT and DEFAULT not in draft.state.image_policies:
        draft.put(command.row)
    return generic_rows.update(draft, command)


def delete(draft: Draft, command: DeleteSecurityPolicy) -> AnyOutcome:
    if command.name == DEFAULT and DEFAULT not in draft.state.image_policies:
        return conflict(f"security policy {DEFAULT!r} is built in; it only warns")
    return generic_rows.delete(draft, command)


def check_image_policies(draft: Draft, spec: WorkloadSpec, strategy: Strategy | None = None) -> Refusal | None:
    """Return a refusal if a policy blocks an image of `spec`, unless the app or job has used that image before.

    `strategy` is the deployment's strategy, whose hooks and variants may have their own images.
    """
    if not draft.state.image_policies:
        return None
    brought = image_policy.find_new_images(draft.state, spec.name, image_policy.list_images(spec, strategy))
    for image, objection in image_policy.list_image_policy_violations(
        draft.state, brought, spec.namespace, draft.time_s
    ):
        if objection.blocks:
            return conflict(image_policy.describe_violation(image, objection))
    return None
