"""Lets a stack restore use different images from those saved in its recovery point."""

from collections.abc import Mapping

from msgspec.structs import replace

from api.dispatch.call import Call
from api.http.errors import Conflict, InvalidRequest
from api.restores.submission import LoadedRecoveryPoint
from api.specs import image_digest_pinning
from consensus.model.app_spec import AppSpec
from consensus.model.image import ImageFound, get_digest_from_reference, pinned
from consensus.model.job import JobSpec
from consensus.model.side_container import SideContainer
from consensus.queries.backups.backup_images import list_external_images


async def replace_images(
    call: Call, found: LoadedRecoveryPoint, given: Mapping[str, str], *, pull: bool
) -> LoadedRecoveryPoint:
    """Return the recovery point with images replaced in its specs, and a warning for each. Raises ApiError.

    Args:
        given: replacement images, keyed by service, or by ``SERVICE/CONTAINER`` for a side container.
        pull: whether to use a tag's current image if neither the recovery point nor the registry has the saved digest.
    """
    contents, stack = found.contents, found.contents.namespace
    used = {spec.name: spec.pinned_image for spec in contents.workloads}
    for spec in contents.workloads:
        used |= {f"{spec.name}/{side.name}": pinned(side.image, side.image_digest) for side in spec.side_containers}
    if unknown := sorted(given.keys() - used.keys()):
        names = ", ".join(sorted(used)[:20]) or "it has none"
        raise InvalidRequest(f"images: expected a service of the recovery point ({names}), got {unknown[0][:80]!r}")
    tags = {}
    if pull:
        unstored = set(list_external_images(contents)) - {
            each.name for each in found.point.images_outside_cluster_registry
        }
        doubtful = {
            key: name
            for key, name in used.items()
            if name in unstored and get_digest_from_reference(name) and key not in given
        }
        available = (await image_digest_pinning.resolve_digests(call, doubtful.values(), stack)).resolved
        tags = {key: name.partition("@")[0] for key, name in doubtful.items() if name not in available}
    wanted = {**tags, **given}
    pins = await image_digest_pinning.resolve_digests(
        call, [name for name in wanted.values() if not get_digest_from_reference(name)], stack
    )
    for key, tag in tags.items():
        if tag not in pins.resolved:
            raise Conflict(f"pull: {tag} cannot be looked up; name another image with `--image {key}=IMAGE`")

    def change[C: (AppSpec, JobSpec, SideContainer)](key: str, one: C) -> C:
        if key not in wanted:
            return one
        new = pins.resolved.get(wanted[key], ImageFound("", []))
        return replace(one, image=wanted[key], image_digest=new.digest, image_architectures=new.architectures)

    def change_all[W: (AppSpec, JobSpec)](spec: W) -> W:
        return change(spec.name, spec).map_side_containers(lambda side: change(f"{spec.name}/{side.name}", side))

    apps = {name: change_all(spec) for name, spec in contents.apps.items()}
    jobs = {name: change_all(spec) for name, spec in contents.jobs.items()}
    warnings = (f"{key} gets the current image {name} instead of {used[key]}" for key, name in sorted(wanted.items()))
    contents = replace(contents, apps=apps, jobs=jobs)
    return replace(found, contents=contents, warnings=(*found.warnings, *warnings, *pins.warnings))
