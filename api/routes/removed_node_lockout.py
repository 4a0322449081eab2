"""Locks a removed node out of the cluster by rotating the keys and join tokens that it knows."""

from collections.abc import Awaitable, Callable

from api.dispatch.call import Call
from api.http.errors import ApiError, to_api_error
from api.routes.auth import replace_token_signing_key
from api.routes.join_tokens import plan_join_token_rotation
from consensus.commands import Batch, DeleteJoinToken, MarkRepositoryExposed
from consensus.log.feature_levels import GUARDED_BACKUPS


async def lock_out(call: Call, node_id: str) -> None:
    """Rotate the credentials that the removed node `node_id` knows.

    These are the join tokens, the keys that encrypt gossip and secrets, and the key that signs login tokens.

    A step that fails does not stop the others, and all of them can be repeated.

    Raises:
        ApiError: some steps failed; the message names them.
    """
    if call.state.feature_level >= GUARDED_BACKUPS:
        # Otherwise the leader would upload the new keys to a repository that the machine can read.
        await call.copy_for_next_command().propose(MarkRepositoryExposed(node_id))
    # The join token is rotated first, or the machine could rejoin and fetch the new keys. The login key is rotated
    # last, because that ends the caller's own session. The machine may still receive the Raft log, so the final join
    # token and the login key are encrypted with the new key.
    steps: dict[str, Callable[[], Awaitable[object]]] = {
        "the join token": lambda: _replace_join_tokens(call, node_id),
        "the gossip key": call.deps.gossip_keys.rotate,
        "the key of the secrets": call.deps.rotate_member_key,
        "the interim join token": lambda: call.copy_for_next_command().propose(plan_join_token_rotation(call)),
        # The old key gets no grace period, because the machine can use it to sign a token for any user.
        "the key of logins": lambda: replace_token_signing_key(call.copy_for_next_command(), previous_until_s=0.0),
    }
    failures: dict[str, ApiError] = {}
    for name, step in steps.items():
        try:
            await step()
        except Exception as error:
            failures[name] = to_api_error(error)
    call.note(f"replaced: {', '.join(name for name in steps if name not in failures) or 'nothing'}")
    if failures:
        reasons = "; ".join(f"{name} was not replaced: {error.message}" for name, error in failures.items())
        first = next(iter(failures.values()))
        raise type(first).from_message(f"node {node_id} is removed, but {reasons}. Repeat the command", first.headers)


async def _replace_join_tokens(call: Call, node_id: str) -> None:
    """Rotate the cluster's join token, and revoke the additional tokens that the removed node has used.

    Other tokens stay valid, such as those of cloud machines that are still booting.
    """
    used = sorted(token.id for token in call.state.join_tokens.values() if node_id in token.used_by)
    await call.copy_for_next_command().propose(
        Batch(commands=[plan_join_token_rotation(call), *map(DeleteJoinToken, used)])
    )
