"""Applies changed stack variables to objects that a client has already interpolated.

Clients read more files than they send, so the stored files alone cannot reproduce the deployed objects. The stored
files are therefore parsed twice, with the original and with the current variables. The difference is applied wherever
the deployed objects agree with the first parse. Everything that the client added is preserved: built images, folders,
its own paths and its flags.
"""

from collections.abc import Mapping

from msgspec import Struct
from msgspec.structs import replace

from api.deploy_engine.model.desired_state import DesiredObjects
from api.specs.image_digest_pinning import ResolvedDigests, strip_image_digests
from consensus.model.app_spec import AppSpec
from consensus.model.image_pin import digests_by_image
from consensus.model.job import JobSpec
from consensus.model.spec_merge import Path, merge_three_way


class ParsedStackFiles(Struct, frozen=True, kw_only=True):
    """A stack's stored files, parsed once with the variables of their deploy and once with the current variables.

    Attributes:
        deferred: the variables that take full effect only with the next deploy of the files, each with the reason.
        in_builds: the secret variables that are build arguments, so that a new value needs a new image.
        interpreted: the secret variables whose values were filled in while the files were loaded.
        services: the services that the files define with both sets of variables, even if a parse rejected them.
    """

    original: DesiredObjects
    present: DesiredObjects
    deferred: Mapping[str, str] = {}
    in_builds: frozenset[str] = frozenset()
    interpreted: frozenset[str] = frozenset()
    services: frozenset[str] = frozenset()


def reinterpolate_objects(base: DesiredObjects, readings: ParsedStackFiles) -> tuple[DesiredObjects, list[str]]:
    """Return `base` as if it had been interpolated with the current variables.

    Also return the names of the objects for which the result is unknown because of a merge conflict.
    """
    old, new, conflicts = readings.original, readings.present, set[str]()

    def accepts(path: Path, is_conflict: bool) -> bool:
        if is_conflict:
            conflicts.add(path[0])
        return not is_conflict

    def merge[T](own: Mapping[str, T], before: Mapping[str, T], after: Mapping[str, T]) -> dict[str, T]:
        return merge_three_way(dict(own), dict(before), dict(after), accepts)

    def merge_specs[W: (AppSpec, JobSpec)](
        own: Mapping[str, W], before: Mapping[str, W], after: Mapping[str, W]
    ) -> dict[str, W]:
        # A service whose image is an unset variable is missing from that parse.
        specs = {**own, **{name: after[name] for name in sorted(readings.services & after.keys() - {*own, *before})}}
        for name in own.keys() & before.keys() & after.keys():
            if before[name] != after[name]:
                merged = merge_three_way(
                    strip_image_digests(own[name]),
                    strip_image_digests(before[name]),
                    strip_image_digests(after[name]),
                    accepts,
                    (name,),
                )
                specs[name] = ResolvedDigests(digests_by_image(own[name]), []).pin_spec(merged)
        return specs

    merged = replace(
        base,
        apps=merge_specs(base.apps, old.apps, new.apps),
        jobs=merge_specs(base.jobs, old.jobs, new.jobs),
        volumes=merge(base.volumes, old.volumes, new.volumes),
        secrets=merge(base.secrets, old.secrets, new.secrets),
        configs=merge(base.configs, old.configs, new.configs),
        unsized=(base.unsized | (new.unsized - old.unsized)) - (old.unsized - new.unsized),
        notes=(
            *(note for note in base.notes if note in new.notes or note not in old.notes),
            *(note for note in new.notes if note not in old.notes),
        ),
    )
    return merged, sorted(conflicts)
