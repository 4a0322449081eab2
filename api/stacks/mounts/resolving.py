"""Resolves a project's bind mounts, for a client that is about to build its images and upload its files."""

from __future__ import annotations

import trio
from msgspec.structs import replace

from api.dispatch.call import Call
from api.formats.compose.mounts.facts import ProjectFacts, ResolvedMounts
from api.formats.compose.mounts.layout import resolve_homes
from api.formats.compose.translation import describe_surroundings
from api.stacks.mounts.checking import is_never_refused, make_volume_reader_check
from api.stacks.mounts.neighbours import map_neighbours, map_shared_sources
from api.stacks.mounts.refusals import MountReview
from consensus.log.feature_levels import SOURCE_HOMES
from consensus.queries.volumes.source_homes import find_machine_node, map_stack_volumes


async def resolve_project_mounts(call: Call, stack: str, facts: ProjectFacts) -> ResolvedMounts:
    """Return the homes of a project's sources. Raises Conflict if one of them needs a decision.

    Nothing is stored. The deploy repeats the checks, and records the homes.
    """
    state, may_read, may_share = call.state, make_volume_reader_check(call), call.author.may_grant_node_access
    is_exempt, is_recorded = facts.adopts or is_never_refused(call, stack), state.feature_level >= SOURCE_HOMES

    def resolve() -> ResolvedMounts:
        shared = (
            map_shared_sources(state, facts, map_neighbours(state, stack, facts, may_read), may_read)
            if may_share
            else {}
        )
        own_node = find_machine_node(state, facts.origins.machine) if may_share and facts.origins else None
        around = replace(
            describe_surroundings(state, stack), shared=shared, own_node=own_node, records_homes=is_recorded
        )
        homes = resolve_homes(facts, map_stack_volumes(state, stack), around)
        resolved = replace(facts, mounts=[replace(mount, home=homes.get(mount.source)) for mount in facts.mounts])
        refusals = MountReview(state, stack, resolved, may_read).list_refusals()
        if is_recorded and not is_exempt and (refusal := next(refusals, None)) is not None:
            raise refusal
        return ResolvedMounts(homes, is_recorded)

    return await trio.to_thread.run_sync(resolve)
