"""Pins a stack that adopts a running docker compose project to the images already in use.

Adoption must not upgrade anything: a tag may have moved since the containers were created, and a newer image could
migrate the data.
"""

from collections.abc import Collection, Sequence

from msgspec.structs import replace

from api.deploy_engine.model.desired_state import DeployNote, DesiredObjects
from consensus.model.architecture import normalize_architecture
from consensus.model.cluster_image import tagged
from consensus.model.image import get_digest_from_reference, repository
from consensus.model.side_container import SideContainer
from consensus.model.workload import WorkloadSpec
from runtime.adoption.inventory import ProjectContainer, ProjectSurvey


def pin_running_images(
    wanted: DesiredObjects, survey: ProjectSurvey, taken: Collection[str], *, built: Collection[str] = ()
) -> DesiredObjects:
    """Return `wanted` pinned to the running images, with a warning for each service whose image changes.

    `taken` lists the image names that the cluster would resolve to a different image than the node's local one. `built`
    lists the images that this deploy has built.
    """
    notes: list[DeployNote] = []
    containers = sorted(survey.containers, key=lambda each: not each.is_running)

    def keep[C: WorkloadSpec | SideContainer](new: C) -> C:
        own = [each for each in containers if each.service.lower() == new.name]
        place = f"services.{new.name}.image"
        if _normalise_image_reference(new.image.partition("@")[0]) in map(_normalise_image_reference, built):
            notes.extend(
                DeployNote(place, f"is built from the folder, and replaces that of {each.name}") for each in own[:1]
            )
            return new
        if (old := _find_container_with_image(new.image, own or containers)) is None:
            if own:
                notes.append(DeployNote(place, f"changes from {own[0].image} to {new.image.partition('@')[0]}"))
            return new
        if wanted.pulls or new.pull_policy == "always" or get_digest_from_reference(new.image):
            return new
        image = survey.inspections[old.engine_id].image
        if not image:
            notes.append(
                DeployNote(place, f"the image of {old.name} was deleted, so the service gets the present {old.image}")
            )
            return new
        digests = [
            get_digest_from_reference(each)
            for each in image.get("RepoDigests") or ()
            if repository(each) == repository(new.image)
        ]
        has_moved = _normalise_image_reference(new.image) not in map(
            _normalise_image_reference, image.get("RepoTags") or ()
        )
        if digests and new.image not in taken and new.pull_policy != "never":
            return replace(
                new, image_digest=digests[0], image_architectures=[normalize_architecture(image["Architecture"])]
            )
        if has_moved or new.image in taken:
            text = (
                f"{new.image} now names another image, so the service gets that of {old.name} by its ID. The next"
                " deploy switches to the name"
            )
            notes.append(DeployNote(place, text))
            return replace(new, image=image["Id"], pull_policy="never")
        return new

    def keep_all[W: WorkloadSpec](spec: W) -> W:
        return keep(spec).map_side_containers(keep)

    apps = {name: keep_all(spec) for name, spec in wanted.apps.items()}
    jobs = {name: keep_all(spec) for name, spec in wanted.jobs.items()}
    return replace(wanted, apps=apps, jobs=jobs, notes=(*wanted.notes, *notes))


def _find_container_with_image(image: str, containers: Sequence[ProjectContainer]) -> ProjectContainer | None:
    return next(
        (each for each in containers if _normalise_image_reference(each.image) == _normalise_image_reference(image)),
        None,
    )


def _normalise_image_reference(image: str) -> tuple[str, str]:
    """Return an image reference as (repository, digest), or as (repository, tag) if it has no digest."""
    return repository(image), get_digest_from_reference(image) or tagged(image).rpartition(":")[2]
