"""The refusal for another project that would get a stack's written data because it has the same name.

A clone, a copy and a moved folder of the stack's own project must reach that data. They are recognised by the folder's
identity, by the git repository, or by the files. Without any of these, a project is refused if the facts speak against
it, or if the stack's own folder still exists beside it.
"""

import posixpath
from collections.abc import Iterator
from itertools import chain, count

from msgspec import Struct
from msgspec.structs import replace

from api.formats.compose.mounts.facts import ProjectOrigins, SourceHome
from api.http.errors import ApiError
from api.stacks.mounts.review import MountReview, bind_source
from api.views import mount_steps as steps
from consensus.model.mount_source import MountSource, find_relative_path
from consensus.model.namespace import make_valid_name
from consensus.queries.mount_sources.folder_owners import is_same_place
from consensus.store.tables import list_keys


class Suspicion(Struct, frozen=True):
    """A refusal. With a `folder`, it holds only if that folder still exists on the client's node."""

    error: ApiError
    folder: str | None = None


def list_suspicions(review: MountReview) -> Iterator[Suspicion]:
    if (origins := review.facts.origins) is None:
        return
    for source, home in review.homes.items():
        if home is not None and source in origins.paths and (record := _find_written_record(review, source, home)):
            yield from _check_source(review, origins, source, home, record)


def _find_written_record(review: MountReview, source: str, home: SourceHome) -> MountSource | None:
    """Return the record by whose path the source has got its home."""
    if (own := review.recorded.find_record(source)) is not None:
        return own.source if own.source.is_written and not own.source.is_chosen else None
    volume = review.volumes.get(home.volume)
    parents = [
        each
        for each in (volume and volume.sources) or ()
        if each.is_written and not each.is_former and review.facts.find_inner_path(source, each.path)
    ]
    return max(parents, key=lambda each: len(each.sub_path), default=None)


def _check_source(
    review: MountReview, origins: ProjectOrigins, source: str, home: SourceHome, record: MountSource
) -> Iterator[Suspicion]:
    here, path = record.find_origin(origins.machine), origins.paths[source]
    if here is not None and (
        is_same_place(here.project, origins.describe_place(origins.project))
        or is_same_place(here.place, origins.describe_place(path))
        or find_relative_path(path, here.place.path) is not None
    ):
        return
    repository = {mark for each in record.origins for mark in each.repository}
    samples = set(review.facts.get_source(source).samples if record.path == source else ())
    common = samples.intersection(record.samples)
    if repository.intersection(origins.repository) or 2 * len(common) > len(record.samples):
        return
    is_other_repository = bool(repository and origins.repository)
    differing_files = 0 if common else min(len(samples), len(record.samples))
    users = {service for (service, _), each in review.running.items() if each.volume == home.volume}
    has_other_services = bool(users) and users.isdisjoint(each.service.lower() for each in review.facts.mounts)
    if here is None:
        # One differing file may just have been edited.
        if has_other_services and (is_other_repository or differing_files > 1):
            yield Suspicion(
                make_namesake_refusal(review, origins, source, home, "a project with other services and files")
            )
        return
    error = make_namesake_refusal(review, origins, source, home, f"the project in {here.project.path}")
    # Any other name was chosen by a user, for example for the temporary folders of a CI job.
    is_named_after_folder = review.stack == origins.name
    if has_other_services or (is_named_after_folder and (is_other_repository or differing_files)):
        yield Suspicion(error)
    elif is_named_after_folder and review.own_node is not None:
        yield Suspicion(error, here.project.path)


def make_namesake_refusal(
    review: MountReview, origins: ProjectOrigins, source: str, home: SourceHome, owner: str
) -> ApiError:
    problem = (
        f"{source} would get the written data in volume {home.address}, but stack {review.stack} has that from {owner}"
    )
    start = f"{posixpath.basename(posixpath.dirname(origins.project))}-{review.stack}".lstrip("-")
    names = map(make_valid_name, chain([start], (f"{start}-{number}" for number in count(2))))
    name = next(
        each for each in names if not any(list_keys(review.state, table, each) for table in ("apps", "jobs", "volumes"))
    )
    own = f"If it is another project, give it its own stack. `name: {name}` in the compose file makes that last."
    same = f"If it is the same project, use the data in volume {home.address} for {source}."
    ways = (
        replace(steps.keep_stack_name(name), text=own),
        replace(bind_source(review.stack, source, home), text=same),
    )
    return steps.make_refusal(problem, ways)
