"""The refusal and the notes for a project whose services use a node's folder in place, but not the project's own."""

from collections.abc import Iterator

from msgspec.structs import replace

from api.http.errors import ApiError
from api.stacks.mounts.review import MountReview, bind_source
from api.views import mount_steps as steps
from consensus.model.mount_source import join_sub_paths


def check_copies_of_folders_in_place(review: MountReview) -> Iterator[ApiError]:
    """Refuse the first deploy from a copy of a live folder on the same node, since the user may delete the original.

    After a user's decision, and on other machines, a note names the folder that the services use.
    """
    if (origins := review.facts.origins) is None:
        return
    for source, home in review.homes.items():
        volume, facts = None if home is None else review.volumes.get(home.volume), review.facts.get_source(source)
        if home is None or volume is None or volume.type != "hostpath" or not facts.has_files:
            continue
        live_path, path = join_sub_paths(volume.path or "", home.sub_path), origins.paths.get(source)
        if path is None or (path == live_path and review.own_node in (None, volume.node_id)):
            continue
        problem = f"{source}: the services use {live_path} on node {volume.node_id} in place, and not {path}"
        record = review.recorded.find_record(source)
        origin = None if record is None or record.source.is_chosen else record.source.find_origin(origins.machine)
        if facts.samples and review.own_node == volume.node_id and origin and origin.place.path == live_path:
            keep = f"Keep using {live_path}. Do not delete it."
            switch = f"Use {path}. First stop the stacks that write to {live_path}, and copy its files again."
            ways = bind_source(review.stack, source, home), steps.separate_source(review.stack, source, volume)
            yield steps.make_refusal(problem, [replace(ways[0], text=keep), replace(ways[1], text=switch)])
        review.warnings.append(
            f"{problem}, which is not uploaded. Keep that folder, or see `hivemind help compose-mounts`"
        )
