"""Decides when an update keeps the running image digest even though the tag may have moved.

A new image may migrate data irreversibly. So unless the user explicitly asks for it, no new image is deployed when the
settings of a catalog app change, when only a stack's routes change, or when that image was previously rolled back. This
module does no I/O.
"""

from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from api.specs.image_digest_pinning import ResolvedDigests, list_unresolved_images, strip_image_digests
from consensus.apply.name_resolution import to_user_facing_spec
from consensus.model.anonymous_volume import upgrade_legacy_volumes
from consensus.model.app_spec import STACK_LABEL, AppSpec
from consensus.model.catalog_source import TEMPLATE_SECRET
from consensus.model.image import ImageFound
from consensus.model.image_pin import digests_by_image
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.workload import WorkloadSpec
from consensus.queries.apps.image_updates import list_rolled_back_digests
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.store.name_resolution import find_row_key
from consensus.store.state import State


def is_from_catalog(state: State, spec: WorkloadSpec) -> bool:
    """Return whether `spec` belongs to a stack that was installed from a catalog template."""
    if STACK_LABEL not in spec.labels:
        return False
    return find_row_key(make_namespace_lookup(state, "secrets"), spec.namespace, TEMPLATE_SECRET) is not None


def changes_only_routes(state: State, stored: AppSpec, wanted: AppSpec) -> bool:
    """Return whether the specs differ only in their routes, and in the ports and labels that declare routes."""

    def strip(spec: AppSpec) -> AppSpec:
        labels = {name: value for name, value in spec.labels.items() if not name.startswith("traefik.")}
        ports = [port for port in spec.ports if port.host_port]
        return replace(
            upgrade_legacy_volumes(strip_image_digests(spec)), name="", routes=[], labels=labels, ports=ports
        )

    present = to_user_facing_spec(state, stored)
    return present.routes != wanted.routes and strip(present) == strip(wanted)


class RunningImageDigests:
    """The image digests that a group of apps or jobs (the `stored` specs) currently run.

    `warnings` collects the warnings from calls to `pin_to_resolved`.
    """

    def __init__(self, state: State, stored: Iterable[WorkloadSpec]) -> None:
        self.warnings: list[str] = []
        self._own: dict[str, dict[str, ImageFound]] = {}
        self._rolled_back: set[str] = set()
        for spec in stored:
            self._own[strip_namespace(spec.name)] = digests_by_image(spec)
            self._rolled_back.update(list_rolled_back_digests(state, spec.name))
        self._pairs = [pair for tags in self._own.values() for pair in tags.items()]
        # The last entry for a tag wins, so sort rolled-back digests first. A completed migration keeps a digest that
        # its app was rolled back from.
        self._pairs.sort(key=lambda pair: (pair[1].digest not in self._rolled_back, bool(pair[1].digest)))
        self._shared = dict(self._pairs)

    def find_digests(self, spec: WorkloadSpec) -> dict[str, ImageFound]:
        """Return the running digest for each unresolved tag of `spec`.

        The spec's own containers take precedence over those of the other stored specs. The digest is "" for a tag that
        runs unpinned.
        """
        own = self._own.get(strip_namespace(spec.name), {})
        return {tag: own.get(tag, self._shared[tag]) for tag in list_unresolved_images(spec) if tag in self._shared}

    def pin_to_running[W: WorkloadSpec](self, spec: W) -> W:
        """Return `spec` pinned to the running digests."""
        return ResolvedDigests(self.find_digests(spec), []).pin_spec(spec)

    def is_rolled_back(self, found: ImageFound) -> bool:
        return found.digest in self._rolled_back

    def list_tags_with_new_digest(self, resolved: Mapping[str, ImageFound]) -> list[str]:
        """Return the tags for which `resolved` has a new digest that was not rolled back."""
        new = {tag: found.digest for tag, found in resolved.items() if not self.is_rolled_back(found)}
        return sorted({tag for tag, old in self._pairs if tag in new and old.digest not in ("", new[tag])})

    def pin_to_resolved[W: WorkloadSpec](
        self, spec: W, resolved: Mapping[str, ImageFound], *, retries: bool = False
    ) -> W:
        """Return `spec` pinned to the `resolved` digests, avoiding digests that were rolled back.

        A rolled-back digest is used only if `retries` is set, or if the tag has no running digest to keep.
        """
        chosen = {tag: resolved[tag] for tag in list_unresolved_images(spec) if tag in resolved}
        for tag, found in chosen.items():
            running = self.find_digests(spec).get(tag)
            if not self.is_rolled_back(found) or running == found:
                continue
            if retries or running is None or not running.digest:
                self.warnings.append(
                    f"{strip_namespace(spec.name)} retries {tag} at {found.digest}, which was rolled back"
                )
                continue
            chosen[tag] = running
            text = (
                f"{strip_namespace(spec.name)} keeps its running image, because {tag} at {found.digest} was rolled back"
            )
            self.warnings.append(f"{text}; to retry it, {_format_retry_hint(spec, tag)}")
        return ResolvedDigests(chosen, []).pin_spec(spec) if chosen else spec


def _format_retry_hint(spec: WorkloadSpec, tag: str) -> str:
    if isinstance(spec, AppSpec) and tag == spec.image:
        return f"run `hivemind app update {format_for_command(spec.name, spec.namespace)} --image {tag}`"
    return "add the digest to the image's name"
