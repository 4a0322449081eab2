"""Determine which images the cluster's workloads need on a node, to protect them from garbage collection.

This module does no I/O.
"""

from collections.abc import Mapping

from msgspec import Struct

from consensus.model.app_spec import AppSpec
from consensus.model.image import get_digest_from_reference, make_local_tag_for_digest, pinned, repository
from consensus.model.image_pin import iter_pinned_images
from consensus.model.job import JobSpec
from consensus.queries.deploys.stack_deploys import list_rollback_target_specs
from consensus.queries.volumes.volume_groups import list_group_tasks
from consensus.store import secondary_indexes
from consensus.store.state import State
from runtime.engine.base import StoredImage


class NeededImages(Struct, frozen=True):
    """The images that must stay on a node, identified by their normalized names (see `normalize_reference`).

    Attributes:
        now: the images of the node's tasks, of tasks whose volumes the node mirrors, and of all jobs. Images stored in
            the cluster's own registry are also listed by bare digest, because engines know them by the address of their
            node's registry.
        again: the images of apps' stored revisions, as a map from normalized name to `(image name, namespace)`. A
            rollback or a new replica can pull them again, so they must stay only if the registry does not have them.
        retained: the images to which stacks can be rolled back, which must work without a registry. They are also
            listed in `again`, so on a full disk they may still be removed if the registry has them.
    """

    now: frozenset[str]
    again: Mapping[str, tuple[str, str]]
    retained: frozenset[str] = frozenset()


def find_needed_images(state: State, node_id: str) -> NeededImages:
    """Compute the images that a node needs. This is slow with thousands of apps, so run it in a thread."""
    specs: list[AppSpec | JobSpec] = [state.resolve_task_spec(task) for task in state.list_node_tasks(node_id)]
    for group in state.volume_groups.values():
        if node_id in group.mirror_ids:
            specs += [
                state.resolve_task_spec(task)
                for task in list_group_tasks(state, group)
                if not task.is_finished_job_attempt
            ]
    specs += [job.spec for job in state.jobs.values()]
    now = {(image, spec.namespace) for spec in specs for image in iter_pinned_images(spec)}
    held = (state.find_registry_image(image, namespace) for image, namespace in now)
    again = {
        normalize_reference(image): (image, spec.namespace)
        for spec in state.specs.values()
        for image in iter_pinned_images(spec)
    }
    names = {normalize_reference(image) for image, _ in now}
    names |= {make_local_tag_for_digest(image) for image, _ in now if get_digest_from_reference(image)}
    retained = {
        normalize_reference(image): (image, stack)
        for stack in state.list_terms(secondary_indexes.DEPLOYS_BY_STACK)
        for spec in list_rollback_target_specs(state, stack)
        for image in iter_pinned_images(spec)
    }
    names |= {version.digest for version in held if version is not None}
    # An image from another node or from a backup has only this name.
    for kept in (again, retained):
        kept |= {
            make_local_tag_for_digest(each[0]): each for each in kept.values() if get_digest_from_reference(each[0])
        }
    return NeededImages(frozenset(names), again | retained, frozenset(retained))


def normalize_reference(image: str) -> str:
    """Normalize an image name to its full form, with the digest if it has one, and otherwise with the tag."""
    digest = get_digest_from_reference(image)
    if digest:
        return pinned(repository(image), digest)
    return f"{repository(image)}:{image.rpartition('/')[2].partition(':')[2] or 'latest'}"


def list_image_references(image: StoredImage) -> frozenset[str]:
    """Return all normalized names of a stored image, plus its id and its bare digests."""
    return frozenset(
        (
            image.image_id,
            *map(normalize_reference, (*image.names, *image.digests)),
            *map(get_digest_from_reference, image.digests),
        )
    )
