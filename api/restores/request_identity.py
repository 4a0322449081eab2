"""Builds the synthetic API requests under which the leader admits and audits a stack restore's changes."""

from msgspec.structs import replace

from api.auth.deploy_identity import build_author_identity, build_rollback_identity
from api.dispatch.call import Call, SharedApiServices
from api.stacks.deploy_steps import make_synthetic_stack_request
from consensus.model.restore import Restore
from consensus.model.stack_deploy import StackDeploy
from consensus.queries.stacks.restore_progress import SYSTEM


def make_system_call(services: SharedApiServices, stack: str) -> Call:
    """Return a request made by the cluster itself, which has all permissions."""
    identity = build_rollback_identity(services.deps.replica.state, StackDeploy(stack=stack, number=0, author=SYSTEM))
    return make_synthetic_stack_request(services, stack, "restores", replace(identity, login="restore"))


def make_author_call(services: SharedApiServices, row: Restore) -> Call:
    """Return a request with the permissions that a deploy by the restore's author would have.

    Raises PermissionDenied.
    """
    if row.author is None:
        return make_system_call(services, row.stack)
    state, deploy = services.deps.replica.state, StackDeploy(stack=row.stack, number=row.number, author=row.author)
    if row.is_automatic:
        identity = build_rollback_identity(state, deploy)
    else:
        identity = build_author_identity(state, deploy, services.deps.now_s())
    return make_synthetic_stack_request(
        services, row.stack, f"restores/{row.number}", replace(identity, login=f"restore:{row.number}")
    )
