"""Resolves a project's bind mounts, for a client that is about to build its images and upload its files."""

import trio
from msgspec.structs import replace

from api.deploy_engine.check.old_copies import is_never_refused
from api.dispatch.call import Call
from api.formats.compose.mounts.facts import ProjectFacts, ResolvedMounts
from api.formats.compose.mounts.layout import resolve_homes
from api.formats.compose.translation import describe_surroundings
from api.stacks.mounts.neighbours import map_neighbours, map_shared_sources
from api.stacks.mounts.review import MountReview
from api.stacks.mounts.verdict import raise_first_refusal
from consensus.log.feature_levels import SOURCE_HOMES
from consensus.queries.mount_sources.source_homes import find_machine_node, map_stack_volumes


async def resolve_project_mounts(call: Call, stack: str, facts: ProjectFacts) -> ResolvedMounts:
    """Return the homes of a project's sources. Raises Conflict if one of them needs a decision.

    Nothing is stored. The deploy repeats the checks, and records the homes.
    """
    state, may_read, may_share = call.state, call.may_read_volumes, call.author.may_grant_node_access
    is_exempt, is_recorded = facts.adopts or is_never_refused(call, stack), state.feature_level >= SOURCE_HOMES

    def resolve() -> tuple[ResolvedMounts, MountReview]:
        around = replace(describe_surroundings(state, stack), records_homes=is_recorded)
        if may_share and facts.origins is not None:
            neighbours = map_neighbours(state, stack, facts, may_read)
            shared = map_shared_sources(state, facts, neighbours, may_read)
            moved = [
                facts.origins.paths[source]
                for source in shared
                if any(each.has_moved and each.is_in_place for each in neighbours.get(source, ()))
            ]
            own_node = find_machine_node(state, facts.origins.machine)
            around = replace(around, shared=shared, moved=moved, own_node=own_node)
        homes = resolve_homes(facts, map_stack_volumes(state, stack), around)
        resolved = replace(facts, mounts=[replace(mount, home=homes.get(mount.source)) for mount in facts.mounts])
        return ResolvedMounts(homes, is_recorded), MountReview(state, stack, resolved, may_read)

    answer, review = await trio.to_thread.run_sync(resolve)
    if is_recorded and not is_exempt:
        await raise_first_refusal(call, review)
    return answer
