"""Applies commands that create and use the tokens with which nodes join the cluster.

Expired tokens are deleted when the next token is created.
"""

from msgspec.structs import replace

from consensus.apply import generic_rows
from consensus.apply.draft import Draft
from consensus.commands import CreateJoinToken, UseJoinToken
from consensus.model.join_token import JoinToken
from consensus.outcomes import AnyOutcome, Done, conflict, not_found


def create(draft: Draft, command: CreateJoinToken) -> AnyOutcome:
    for token in list(draft.state.join_tokens.values()):
        if token.expires_at_s is not None and token.expires_at_s <= draft.time_s:
            draft.delete(JoinToken, token.id)
    return generic_rows.create(draft, command)


def record_token_use(draft: Draft, command: UseJoinToken) -> AnyOutcome:
    token = draft.state.join_tokens.get(command.token_id)
    if token is None:
        return not_found("join token", command.token_id)
    if (problem := token.explain_refusal(command.node_id, draft.time_s)) is not None:
        return conflict(problem)
    if command.node_id not in token.used_by:
        draft.put(replace(token, used_by={**token.used_by, command.node_id: draft.time_s}))
        for machine in sorted(draft.state.cloud_machines.values(), key=lambda machine: machine.name):
            if machine.joining is not None and machine.joining.token_id == token.id:
                draft.put(replace(machine, node_id=command.node_id))
    return Done()
