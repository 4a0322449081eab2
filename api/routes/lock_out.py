"""Replaces the keys and tokens that a removed machine knows."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from api.dispatch.call import Call
from api.http.errors import ApiError, translate
from api.routes.auth import replace_token_key
from api.routes.join_tokens import plan_rotation
from consensus.commands import Batch, DeleteJoinToken, MarkRepositoryExposed
from consensus.log.features import GUARDED_BACKUPS


async def lock_out(call: Call, node_id: str) -> None:
    """Replace all that the removed node `node_id` could use to join, to read gossip and secrets, or to sign logins.

    A step that fails does not stop the others, and all of them can be repeated.

    Raises:
        ApiError: some steps failed; the message names them.
    """
    if call.state.backup_policy is not None and call.state.feature_level >= GUARDED_BACKUPS:
        # Otherwise the leader would upload the new keys to a repository that the machine can read.
        await call.follow_up().propose(MarkRepositoryExposed(node_id))
    # Joining comes first, or the machine could fetch the new keys. Logins come last, since the client's own ends.
    # The machine may still receive the log, so the final join token and key of logins are sealed with the new key.
    steps: dict[str, Callable[[], Awaitable[object]]] = {
        "the join token": lambda: _replace_join_tokens(call, node_id),
        "the gossip key": call.deps.gossip_keys.rotate,
        "the key of the secrets": call.deps.rotate_member_key,
        "the interim join token": lambda: call.follow_up().propose(plan_rotation(call)),
        # The old key verifies nothing from now on, because the machine can sign a token for any user with it.
        "the key of logins": lambda: replace_token_key(call.follow_up(), previous_until_s=0.0),
    }
    failures: dict[str, ApiError] = {}
    for name, step in steps.items():
        try:
            await step()
        except Exception as error:
            failures[name] = translate(error)
    call.note(f"replaced: {', '.join(name for name in steps if name not in failures) or 'nothing'}")
    if failures:
        reasons = "; ".join(f"{name} was not replaced: {error.message}" for name, error in failures.items())
        first = next(iter(failures.values()))
        raise type(first).from_message(f"node {node_id} is removed, but {reasons}. Repeat the command", first.headers)


async def _replace_join_tokens(call: Call, node_id: str) -> None:
    """Replace the join token, and revoke those that the machine has used.

    Tokens that the machine has not used stay, such as those of cloud machines that are starting.
    """
    used = sorted(token.id for token in call.state.join_tokens.values() if node_id in token.used_by)
    await call.follow_up().propose(Batch(commands=[plan_rotation(call), *map(DeleteJoinToken, used)]))
