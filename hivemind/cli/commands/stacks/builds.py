"""Builds the images of a compose project's services before the stack is deployed."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Collection, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from msgspec import Struct
from msgspec.structs import replace

from api.formats.compose.loader.built_images import name_image
from consensus.model.cluster_image import CONTEXT_LABEL, tagged
from consensus.model.quantity import memory_bytes
from hivemind.cli.commands.images.build import run_build
from hivemind.cli.commands.images.build_context import Context, read_context
from hivemind.cli.connection.listing import fetch_all_rows
from hivemind.cli.connection.session import Session

if TYPE_CHECKING:
    from api.formats.compose.loader.loading import Project

_BUILD_BY_HAND = (
    "not supported on nodes; build here with `docker compose build {service}`, then"
    " `hivemind image push {image} -n {stack}`, and use --no-build"
)
_REFUSED: Mapping[str, str] = {
    "secrets": _BUILD_BY_HAND,
    "ssh": _BUILD_BY_HAND,
    "additional_contexts": "not supported: copy the files into the context",
    "privileged": "not supported",
    "entitlements": "not supported",
}
_IGNORED: Mapping[str, str] = {
    "cache_to": "ignored: the node that builds keeps its cache",
    "isolation": "ignored: it is for Windows containers",
    "ulimits": "ignored: the engine's limits hold",
    "provenance": "ignored",
    "sbom": "ignored",
}
_REMOTE = ("http://", "https://", "git://", "ssh://", "git@", "github.com/", "docker-image://", "service:")
_NOT_BUILT = f"sha256:{'0' * 64}"


class ServiceBuild(Struct, frozen=True, kw_only=True):
    """An image to build for a service, with its further names."""

    service: str
    image: str
    tags: list[str]
    context: Context
    options: dict[str, Any]
    always: bool

    def fingerprint(self) -> str:
        """Return a digest that changes with the files and the options. Raises OSError."""
        text = json.dumps(self.options, sort_keys=True)
        return hashlib.sha256(f"{self.context.fingerprint()} {text}".encode()).hexdigest()


def list_builds(project: Project) -> list[ServiceBuild]:
    """Return the images to build, each once. Raises click.UsageError for what cannot be honoured."""
    builds: dict[str, ServiceBuild] = {}
    for name, service in project.document["services"].items():
        given = service.get("build")
        if not given:
            continue
        place, image = f"services.{name}.build", name_image(project.name, name, service)
        context = str(given.get("context", "."))
        if context.startswith(_REMOTE) or context.endswith(".git"):
            raise click.UsageError(f"{place}.context: expected a directory, got {context}: clone it first")
        if not Path(context).is_dir() and service.get("image"):
            click.echo(f"warning: {place}: there is no {context}, so {image} comes from its registry", err=True)
            continue
        for key, message in _REFUSED.items():
            if given.get(key):
                advice = message.format(service=name, image=image, stack=project.name)
                raise click.UsageError(f"{place}.{key}: {advice}")
        for key, message in _IGNORED.items():
            if given.get(key):
                click.echo(f"warning: {place}.{key}: {message}", err=True)
        builds.setdefault(
            tagged(image),
            ServiceBuild(
                service=name,
                image=image,
                tags=given.get("tags") or [],
                context=read_context(Path(context), given.get("dockerfile"), inline=given.get("dockerfile_inline")),
                options=_parse_options(place, given),
                always=service.get("pull_policy") == "build",
            ),
        )
    return list(builds.values())


def _parse_options(place: str, given: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of `runtime.engine.image_build.BuildOptions`. Raises click.UsageError."""
    platforms = given.get("platforms") or []
    if len(platforms) > 1:
        raise click.UsageError(f"{place}.platforms: expected one platform, got {', '.join(platforms)}")
    network = given.get("network") or "default"
    if network not in ("default", "host", "none"):
        raise click.UsageError(f"{place}.network: expected default, host or none, got {network}")
    size = given.get("shm_size")
    options = {
        "args": {key: value for key, value in (given.get("args") or {}).items() if value is not None},
        "target": given.get("target"),
        "labels": {key: value or "" for key, value in (given.get("labels") or {}).items()},
        "cache_from": given.get("cache_from"),
        "no_cache": given.get("no_cache"),
        "pull": given.get("pull"),
        "platform": next(iter(platforms), None),
        "shm_size": memory_bytes(str(size)) if size else None,
        "network": None if network == "default" else network,
        "extra_hosts": [entry.replace("=", ":", 1) for entry in given.get("extra_hosts") or []],
    }
    return {key: value for key, value in options.items() if value}


def find_outdated(session: Session, builds: Collection[ServiceBuild], *, again: bool = False) -> Iterator[ServiceBuild]:
    """Yield the images that no reachable node has, or whose files or options changed; with `again`, all of them."""
    rows = fetch_all_rows(session, "/images/held", "images") if builds else []
    # Older daemons answer no status.
    held = {row["name"]: row for row in rows if row.get("status", "available") == "available"}
    for build in builds:
        image = held.get(tagged(build.image))
        fingerprint = build.fingerprint()
        if again or build.always or image is None or image["made_from"] != fingerprint:
            labels = {**build.options.get("labels", {}), CONTEXT_LABEL: fingerprint}
            yield replace(build, options={**build.options, "labels": labels})


def build_all(session: Session, builds: Collection[ServiceBuild]) -> None:
    """Build the images. Raises click.ClickException if a build fails."""
    for build in builds:
        click.echo(f"building {build.image} for {build.service}", err=True)
        session.run(partial(run_build, build.context, [build.image, *build.tags], build.options))


def add_images(project: Project, pending: Collection[ServiceBuild] = ()) -> Project:
    """Return `project` with the images of its builds. Those that are `pending` have a digest that no image has.

    So the cluster can check the project before they are built.
    """
    not_built = {tagged(build.image) for build in pending}
    services = {}
    for name, service in project.document["services"].items():
        if service.get("build"):
            image = name_image(project.name, name, service)
            service = {key: value for key, value in service.items() if key != "build"}
            service["image"] = f"{image}@{_NOT_BUILT}" if tagged(image) in not_built else image
            if service.get("pull_policy") == "build":
                del service["pull_policy"]
        services[name] = service
    return replace(project, document={**project.document, "services": services})
