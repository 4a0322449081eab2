"""Convert Docker API responses into the image types of `runtime.engine.base`. Does no I/O.

Source: Engine API, ImageInspect, ImageCreate, DistributionInspect.
"""

import re
from collections.abc import Iterable, Mapping
from typing import Any

from msgspec import Struct

from consensus.model.image import ImageFound, repository
from runtime.engine.base import ImageHealthCheck, ImageLayer, ImageRef, PullProgress, StoredImage
from runtime.engine.docker_api.responses import (
    Healthcheck,
    Image,
    ImageConfig,
    ImageHistoryEntry,
    ImageSummary,
    LoadProgressMessage,
    PullProgressMessage,
    RegistryLookup,
    decoded,
)
from runtime.engine.image_metadata import build_image_facts

_LOADED_ID = re.compile(r"^Loaded image(?: ID|\(s\))?: (sha256:[0-9a-f]{64})$", re.MULTILINE)
_SHELL = ("/bin/sh", "-c")


def parse_image_ref(document: Mapping[str, Any]) -> ImageRef:
    """Convert a response of GET /images/{name}/json to an `ImageRef`."""
    image = decoded(Image, document)
    digests = image.repo_digests or []
    config = image.config or ImageConfig()
    facts = build_image_facts(config.volumes, config.exposed_ports, config.env)
    return ImageRef(
        image_id=image.id,
        digest=digests[0].partition("@")[2] if digests else None,
        architecture=image.architecture,
        health_check=_parse_health_check(config),
        volumes=facts.volumes,
        ports=facts.ports,
        env=facts.env,
        entrypoint=tuple(config.entrypoint or ()),
        command=tuple(config.cmd or ()),
    )


def _parse_health_check(config: ImageConfig) -> ImageHealthCheck | None:
    """Return the image's health check, with the Dockerfile reference's defaults applied, or None if it has none."""
    check = config.healthcheck or Healthcheck()
    match check.test or []:
        case ["CMD", *command] if command:
            pass
        case ["CMD-SHELL", line]:
            command = [*(config.shell or _SHELL), line]
        case _:
            return None
    return ImageHealthCheck(
        command=tuple(command),
        interval_s=(check.interval or 0) / 1e9 or 30.0,
        timeout_s=(check.timeout or 0) / 1e9 or 30.0,
        retries=check.retries or 3,
        start_period_s=(check.start_period or 0) / 1e9,
    )


def parse_registry_lookup(document: Mapping[str, Any]) -> ImageFound:
    """Convert a registry lookup, the response of GET /distribution/{name}/json, to an `ImageFound`."""
    image = decoded(RegistryLookup, document)
    # Attestations are listed beside the images, with an unknown platform.
    architectures = {platform.architecture for platform in image.platforms or [] if platform.os == "linux"}
    return ImageFound(image.descriptor.digest, sorted(architectures - {"", "unknown"}))


def parse_stored_image(document: Mapping[str, Any], containers: Mapping[str, int]) -> StoredImage:
    """Convert an entry of GET /images/json to a `StoredImage`. `containers` counts containers by image id."""
    image = decoded(ImageSummary, document)
    return StoredImage(
        image_id=image.id,
        names=tuple(name for name in image.repo_tags or () if not name.startswith("<none>")),
        digests=tuple(name for name in image.repo_digests or () if not name.startswith("<none>")),
        size_bytes=image.size,
        created_at_s=float(max(0, image.created)),
        containers=containers.get(image.id, 0),
    )


def image_layers(document: Mapping[str, Any], history: Iterable[Mapping[str, Any]]) -> tuple[ImageLayer, ...]:
    """Return an image's layers, from GET /images/{name}/json and /images/{name}/history (newest step first).

    Only the first response has the layers' digests. Only the history has their sizes, mixed with steps that made no
    layer. This function drops the steps of size 0, and pairs the nth remaining step with the nth digest. If an empty
    layer was dropped, that digest belongs to a lower layer than the step's own. That is safe, because images that share
    a layer also share all layers below it.
    """
    steps = [decoded(ImageHistoryEntry, each) for each in history][::-1]
    digests = decoded(Image, document).root_fs.layers or []
    sized = [step for step in steps if step.size]
    digests += [""] * (len(sized) - len(digests))
    return tuple(
        ImageLayer(f"{digest} {step.created} {step.created_by}", step.size)
        for step, digest in zip(sized, digests, strict=False)
    )


class PresentImage(Struct, frozen=True):
    """An image on the engine, looked up by a name.

    Attributes:
        digests: the image's digests in the name's repository.
        of_registry: whether the image was pulled from or pushed to that repository; None if the engine does not know.
    """

    digests: frozenset[str]
    of_registry: bool | None


def parse_present_image(name: str, document: Mapping[str, Any], *, podman: bool = False) -> PresentImage:
    """Convert a response of GET /images/{name}/json to a `PresentImage`."""
    image = decoded(Image, document)
    image_repository = repository(name)
    references = (reference.partition("@") for reference in image.repo_digests or [])
    digests = frozenset(digest for known, _, digest in references if repository(known) == image_repository)
    if not digests:
        return PresentImage(digests, False)
    if image.identity is not None:
        host, slash, path = image_repository.partition("/")
        pulled = {pull.repository for pull in image.identity.pull or []}
        # Docker drops the port and then normalises the name, so `nas:5000/app` is listed as `docker.io/nas/app`. A name
        # that is missing from such a list does not prove that the image is local.
        return PresentImage(digests, repository(host.partition(":")[0] + slash + path) in pulled or None)
    # In Docker's classic image store, only images from registries have digests. Podman and the containerd image store
    # give a digest to every image, also to built and loaded ones. In the containerd store, that is the image's id.
    if podman or image.id in digests:
        return PresentImage(digests, None)
    return PresentImage(digests, True)


def choose_default_pull_tag(image: str) -> str | None:
    """Return the tag to add to a pull: `latest` if the name has neither tag nor digest, otherwise None.

    Without a tag, Docker would pull all tags.
    """
    has_tag = "@" in image or ":" in image.rpartition("/")[2]
    return None if has_tag else "latest"


def parse_loaded_image_ids(document: Mapping[str, Any]) -> list[str]:
    """Return the image ids that a message in the response of POST /images/load reports as loaded."""
    return _LOADED_ID.findall(decoded(LoadProgressMessage, document).stream)


class PullProgressTracker:
    """Sums the download progress of an image's layers, from the progress messages of POST /images/create."""

    def __init__(self) -> None:
        self._layers: dict[str, tuple[int, int]] = {}

    def add_progress_message(self, document: Mapping[str, Any]) -> PullProgress:
        """Process one progress message, and return the total progress so far."""
        step = decoded(PullProgressMessage, document)
        progress = step.progress_detail
        if step.id is not None and step.status == "Downloading" and progress is not None and progress.total is not None:
            self._layers[step.id] = (progress.current, progress.total)
        elif step.status in ("Download complete", "Pull complete") and step.id in self._layers:
            total = self._layers[step.id][1]
            self._layers[step.id] = (total, total)
        return PullProgress(
            status=step.status,
            current_bytes=sum(current for current, _ in self._layers.values()),
            total_bytes=sum(total for _, total in self._layers.values()),
        )
