"""Build the images of a compose project's services before the stack is deployed."""

import hashlib
import json
import re
from collections import deque
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from api.formats.compose.loader.built_images import get_service_image_name, is_remote_context
from api.formats.compose.loader.secret_references import has_secret_reference
from consensus.model.cluster_image import CONTEXT_LABEL, tagged
from consensus.model.stack_build_settings import SECRETS_ARGUMENT
from hivemind.deploying.build_context import BuildContext, read_build_context
from hivemind.deploying.compose_build_options import (
    list_ignored_key_warnings,
    parse_build_options,
    read_build_credentials,
    reject_unsupported_build_keys,
)
from hivemind.deploying.connection import Connection, fetch_all_rows
from hivemind.deploying.errors import InvalidInput
from hivemind.deploying.events import BuildStarted, DeployWarning, Report
from hivemind.deploying.git_contexts import GitClones
from hivemind.deploying.image_build import run_build
from hivemind.deploying.private_files import list_private_files_in_image
from hivemind.deploying.service_selection import list_services_with_dependencies
from runtime.builds.dockerfile_parser import (
    list_args_without_default,
    list_context_sources,
    list_images_needed_by_stage,
    replace_images,
)
lazy from api.formats.compose.loader.loading import Project

_PLACEHOLDER_DIGEST = f"sha256:{'0' * 64}"


class ServiceBuild(Struct, frozen=True, kw_only=True):
    """An image to build for a service, with its additional tags.

    Attributes:
        source: a digest of the build contexts' files, or of their Git commit. Secret values are not included.
        named: the `additional_contexts` folders that the Dockerfile uses.
        bases: its base images, with their tags.
        advice: a hint to append to the error if the build fails.
    """

    service: str
    image: str
    tags: list[str]
    context: BuildContext
    source: str
    bases: list[str]
    options: dict[str, Any]
    always: bool
    named: dict[str, BuildContext]
    read_credentials: Callable[[], dict[str, Any]]
    advice: str = ""

    @property
    def names(self) -> list[str]:
        """All names of the image, with their tags."""
        return [tagged(name) for name in (self.image, *self.tags)]

    def fingerprint(self, digests: Mapping[str, str]) -> str:
        """Return a digest of the build's files, options and base images.

        `digests` maps the names of the cluster's images to their digests.
        """
        held = [digests[base] for base in self.bases if base in digests]
        text = " ".join([self.source, json.dumps(self.options, sort_keys=True), *held])
        return hashlib.sha256(text.encode()).hexdigest()


def list_builds(
    project: Project,
    stack: ExitStack,
    report: Report,
    services: Collection[str] | None = None,
    build_args: Mapping[str, str] = {},
) -> list[ServiceBuild]:
    """Return the builds for `services` (default: all), without duplicates and with base images first.

    A build receives only those `build_args` that its Dockerfile declares without a default, so that an argument does
    not trigger rebuilds of other images. Cloned repositories are deleted when the ExitStack `stack` closes. Raises
    DeployError for unsupported settings.
    """
    defined = project.document["services"]
    builders: dict[str, str] = {}
    # If several services share an image, prefer a selected service to build it.
    for name in (*(services or ()), *defined):
        if given := defined[name].get("build"):
            for image in (get_service_image_name(project.name, name, defined[name]), *(given.get("tags") or ())):
                builders.setdefault(tagged(image), name)
    clones = GitClones(stack, report)
    builds: dict[str, ServiceBuild] = {}
    waiting, seen = deque(defined if services is None else services), set[str]()
    while waiting:
        if (name := waiting.popleft()) in seen:
            continue
        seen.add(name)
        build = _read_service_build(project, name, clones, report, build_args)
        if build is not None and builds.setdefault(build.names[0], build) is build:
            waiting += [builders[base] for base in build.bases if base in builders]
    return _sort_builds_by_dependency(list(builds.values()), defined)


def _sort_builds_by_dependency(builds: Sequence[ServiceBuild], services: Mapping[str, Any]) -> list[ServiceBuild]:
    """Order builds by base image, then by `depends_on`, then by file order. Raises InvalidInput for a cycle."""
    left, done = list(builds), list[ServiceBuild]()
    needs = {
        build.service: set(list_services_with_dependencies(services, [build.service])) - {build.service}
        for build in builds
    }
    while left:
        missing, later = {name for build in left for name in build.names}, {build.service for build in left}
        ready = [build for build in left if missing.isdisjoint(build.bases)]
        if not ready:
            steps = [f"{build.service} on {base}" for build in left for base in build.bases if base in missing]
            raise InvalidInput(f"services.{left[0].service}.build: images build on each other: {', '.join(steps)}")
        # `depends_on` is about containers, so the Dockerfiles' order wins if the two conflict.
        done.append(next((build for build in ready if later.isdisjoint(needs[build.service])), ready[0]))
        left.remove(done[-1])
    return done


def _read_service_build(
    project: Project, name: str, clones: GitClones, report: Report, build_args: Mapping[str, str]
) -> ServiceBuild | None:
    """Return the build of the service `name`; None if it has none. Raises DeployError."""
    service = project.document["services"][name]
    given = service.get("build")
    if not given:
        return None
    place, image = f"services.{name}.build", get_service_image_name(project.name, name, service)
    address, commit = str(given.get("context", ".")), ""
    if not is_remote_context(address) and not Path(address).is_dir() and service.get("image"):
        report(DeployWarning(f"{place}: there is no {address}, so {image} comes from its registry"))
        return None
    reject_unsupported_build_keys(place, given, project)
    for warning in list_ignored_key_warnings(place, given):
        report(DeployWarning(warning))
    options, (named, folders) = (
        parse_build_options(place, service, report),
        _parse_named_contexts(place, given, project),
    )
    if is_remote_context(address):
        context, commit = clones.clone_build_context(place, given)
    else:
        context = read_build_context(Path(address), given.get("dockerfile"), inline=given.get("dockerfile_inline"))
    dockerfile, args = context.read_dockerfile(), options.get("args", {})
    if exposed := list_private_files_in_image(context, options.get("target", "")):
        report(
            DeployWarning(
                f"{place}: the Dockerfile copies the whole folder, so the image has {' and '.join(exposed)}, which a"
                f" web server may publish; add {'them' if exposed[1:] else 'it'} to .dockerignore"
            )
        )
    if declared := build_args.keys() & list_args_without_default(dockerfile, args, options.get("target", "")):
        args = options["args"] = {name: build_args[name] for name in sorted(declared)} | args
    if named:
        # The engine API does not support named contexts, so substitute the images in the Dockerfile.
        dockerfile = replace_images(dockerfile, args, named)
        added = dockerfile.encode(errors="surrogateescape")
        context = replace(context, dockerfile=f"{context.dockerfile}.contexts", added=added)
    tags = given.get("tags") or []
    needed = list_images_needed_by_stage(dockerfile, args, options.get("target", ""))
    # Exclude the image's own names. Otherwise an image named nginx with `FROM nginx` would be outdated by its own
    # build.
    bases = {tagged(base) for base in needed if "@" not in base} - {tagged(each) for each in (image, *tags, *folders)}
    contexts = {
        key: _read_named_context(f"{place}.additional_contexts.{key}", address, sources, clones)
        for key, address in folders.items()
        if (sources := list_context_sources(dockerfile, key))
    }
    parts = [json.dumps([commit, context.dockerfile, dockerfile]) if commit else context.fingerprint()]
    parts += (f"{key}={each.fingerprint()}" for key, each in contexts.items())
    parts += (f"secret={secret['source']}:{secret.get('target', '')}" for secret in given.get("secrets") or ())
    parts += (f"ssh={entry.partition('=')[0]}" for entry in given.get("ssh") or ())
    return ServiceBuild(
        service=name,
        image=image,
        tags=tags,
        context=context,
        source=" ".join(parts),
        bases=sorted(bases),
        options=options,
        # Always build if secrets are referenced, because only the cluster knows whether their values changed. The
        # builder's cache keeps this fast.
        always=service.get("pull_policy") == "build"
        or SECRETS_ARGUMENT in args
        or has_secret_reference(json.dumps([image, tags, options])),
        named=contexts,
        read_credentials=partial(read_build_credentials, place, given, project, report),
        advice=project.build_advice,
    )


def _parse_named_contexts(
    place: str, given: Mapping[str, Any], project: Project
) -> tuple[dict[str, str], dict[str, str]]:
    """Split `additional_contexts` into two mappings by name: images, and folders or repositories.

    Raises InvalidInput.
    """
    images, folders, services = {}, {}, project.document["services"]
    for name, value in (given.get("additional_contexts") or {}).items():
        where = f"{place}.additional_contexts.{name}"
        if not value:
            raise InvalidInput(f"{where}: expected a directory, a repository, service:NAME or docker-image://IMAGE")
        if value.startswith("oci-layout://"):
            raise InvalidInput(f"{where}: nodes read no OCI layouts; push the image, and use docker-image://IMAGE")
        match = re.fullmatch(r"service:(?P<service>.+)|docker-image://(?P<image>\S+)", value)
        if match is None:
            folders[name] = value
            continue
        if (other := match["service"]) is not None and other not in services:
            raise InvalidInput(f"{where}: there is no service {other!r}, or none of its profiles is chosen")
        images[name] = match["image"] or get_service_image_name(project.name, other, services[other])
    return images, folders


def _read_named_context(place: str, address: str, sources: Sequence[str], clones: GitClones) -> BuildContext:
    """Return the context for an additional folder or repository, of which the Dockerfile uses `sources`.

    Raises DeployError.
    """
    inline = f"FROM scratch\nCOPY {json.dumps([*sources, '/'])}\n"
    if is_remote_context(address):
        return clones.clone_build_context(place, {"context": address, "dockerfile_inline": inline})[0]
    if not Path(address).is_dir():
        raise InvalidInput(f"{place}: there is no directory {address}")
    return read_build_context(Path(address), inline=inline)


def find_outdated_builds(
    connection: Connection, builds: Collection[ServiceBuild], *, again: bool = False
) -> Iterator[ServiceBuild]:
    """Yield the builds whose image is on no reachable node, or whose files, options or base images changed.

    With `again`, yield all of them. `builds` must be in the order that `list_builds` returns.
    """
    held = _fetch_available_images(connection) if builds else {}
    digests = {name: row["digest"] for name, row in held.items()}
    outdated: set[str] = set()
    for build in builds:
        image = held.get(tagged(build.image))
        is_current = image is not None and image["made_from"] == build.fingerprint(digests)
        if again or build.always or not is_current or not outdated.isdisjoint(build.bases):
            outdated.update(build.names)
            yield build


def build_images(connection: Connection, builds: Collection[ServiceBuild], report: Report) -> None:
    """Build the images in order, running identical builds only once. Raises DeployError if a build fails."""
    digests = {name: row["digest"] for name, row in _fetch_available_images(connection).items()}
    groups: dict[str, list[ServiceBuild]] = {}
    for build in builds:
        groups.setdefault(json.dumps([build.source, build.options, build.bases], sort_keys=True), []).append(build)
    for group in groups.values():
        for each in group:
            report(BuildStarted(each.service, each.image))
        build, images = group[0], [image for each in group for image in (each.image, *each.tags)]
        labels = {**build.options.get("labels", {}), CONTEXT_LABEL: build.fingerprint(digests)}
        options = {**build.options, "labels": labels}
        run = partial(run_build, named=build.named, credentials=build.read_credentials(), advice=build.advice)
        digest = connection.run(partial(run, build.context, images, options, report))
        digests |= dict.fromkeys(map(tagged, images), digest)


def _fetch_available_images(connection: Connection) -> dict[str, Any]:
    """Return the namespace's images that are available on a reachable node, by name."""
    rows = fetch_all_rows(connection, "/images/held", "images")
    # Older daemons return no status.
    return {row["name"]: row for row in rows if row.get("status", "available") == "available"}


def replace_builds_with_images(project: Project, pending: Collection[ServiceBuild] = ()) -> Project:
    """Return `project` with each `build` replaced by the name of its image.

    Images that are still `pending` get a placeholder digest, so that the cluster can validate the project before they
    are built.
    """
    not_built = {tagged(build.image) for build in pending}
    services = {}
    for name, service in project.document["services"].items():
        if service.get("build"):
            image = get_service_image_name(project.name, name, service)
            service = {key: value for key, value in service.items() if key != "build"}
            service["image"] = f"{image}@{_PLACEHOLDER_DIGEST}" if tagged(image) in not_built else image
            if service.get("pull_policy") == "build":
                del service["pull_policy"]
        services[name] = service
    return replace(project, document={**project.document, "services": services})


def label_unbuilt_images_in_plan(plan: Mapping[str, Any]) -> None:
    """Replace the placeholder digests in a dry-run response with "(to be built)", in place.

    The placeholders come from `replace_builds_with_images`.
    """
    for field in (field for change in plan["objects"] for field in change.get("fields") or ()):
        if field["new"] is not None:
            field["new"] = field["new"].replace(f"@{_PLACEHOLDER_DIGEST}", " (to be built)")
