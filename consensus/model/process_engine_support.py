"""The container settings that the process engine does not support.

The process engine runs tasks as plain processes that share the machine's root file system and kernel. Docker and Podman
support all settings.
"""

from collections.abc import Iterator
from operator import attrgetter

from consensus.model.failure_advice import CANNOT_RUN_IMAGE
from consensus.model.side_container import SideContainer
from consensus.model.workload import WorkloadSpec

PROCESS = "process"
"""The engine's name in `NodeFacts`."""
WHOAMI_IMAGE = "hivemind/whoami"
"""The only image that the process engine has built in."""
_OF_CONTAINER = ("read_only", "cap_add", "cap_drop", "privileged", "security_opt", "devices", "gpus", "shm_size")
_OF_REPLICA = ("extra_hosts", "dns", "dns_search", "dns_opt", "sysctls")
_WITHOUT_EFFECT = ("memswap_limit", "cpuset", "oom_score_adj", "stdin_open")
_possibly_lacking = attrgetter(*_OF_CONTAINER, *_OF_REPLICA, "network_mode", "scratch", "init_containers", "sidecars")


def list_unsupported_fields(spec: WorkloadSpec) -> tuple[str, ...]:
    """Return the fields set in `spec` that prevent the process engine from running it."""
    # Fast path: most specs set none of these fields, and this runs for every replica placement.
    return (
        tuple(_iter_unsupported_fields(spec)) if _runs_program_from_image(spec) or any(_possibly_lacking(spec)) else ()
    )


def list_ignored_by_process_engine(spec: WorkloadSpec) -> tuple[str, ...]:
    """Return the fields set in `spec` that the process engine ignores, while still running the containers."""
    return tuple(_iter_ignored_fields(spec))


def explain_unsupported_image(spec: WorkloadSpec) -> str:
    """Return why the process engine cannot run an image of `spec`; "" if it can run all of them."""
    containers: tuple[WorkloadSpec | SideContainer, ...] = (spec, *spec.init_containers, *spec.sidecars)
    image = next((each.image for each in containers if _runs_program_from_image(each)), None)
    return "" if image is None else f"{CANNOT_RUN_IMAGE} {image}, and no node has Docker or Podman"


def is_builtin_image(image: str) -> bool:
    """Return whether `image` is `hivemind/whoami`, with or without a tag, a digest or the prefix `docker.io/`."""
    return image.removeprefix("docker.io/").partition(":")[0].partition("@")[0] == WHOAMI_IMAGE


def _runs_program_from_image(container: WorkloadSpec | SideContainer) -> bool:
    """Return whether the container runs its image's own program. The process engine runs only host programs."""
    return not (container.command or container.args or container.entrypoint or is_builtin_image(container.image))


def _iter_ignored_fields(spec: WorkloadSpec) -> Iterator[str]:
    yield from _iter_ignored_container_fields(spec)
    yield from (f"volumes[{i}].read_only" for i, mount in enumerate(spec.volumes) if mount.read_only)
    if spec.networks:
        yield "networks"
    for kind in ("init_containers", "sidecars"):
        for i, container in enumerate(getattr(spec, kind)):
            yield from (f"{kind}[{i}].{name}" for name in _iter_ignored_container_fields(container))


def _iter_ignored_container_fields(container: WorkloadSpec | SideContainer) -> Iterator[str]:
    values = {name: getattr(container, name) for name in _WITHOUT_EFFECT}
    yield from (name for name, value in values.items() if value is not None and value is not False)
    yield from (f"binds[{i}].read_only" for i, mount in enumerate(container.binds) if mount.read_only)
    for i, scratch in enumerate(container.scratch):
        yield from (f"scratch[{i}].{name}" for name in scratch.list_permission_fields())
    if container.args and not (container.command or container.entrypoint) and is_builtin_image(container.image):
        yield "args"


def _iter_unsupported_fields(spec: WorkloadSpec) -> Iterator[str]:
    yield from _iter_unsupported_container_fields(spec)
    yield from (name for name in _OF_REPLICA if getattr(spec, name))
    if spec.network_mode == "none":
        yield "network_mode none"
    for kind in ("init_containers", "sidecars"):
        for i, container in enumerate(getattr(spec, kind)):
            yield from (f"{kind}[{i}].{name}" for name in _iter_unsupported_container_fields(container))


def _iter_unsupported_container_fields(container: WorkloadSpec | SideContainer) -> Iterator[str]:
    yield from (name for name in _OF_CONTAINER if getattr(container, name))
    yield from (f"scratch[{i}].size" for i, mount in enumerate(container.scratch) if mount.size is not None)
    if _runs_program_from_image(container):
        yield f"image {container.image}: set its `command`, or use {WHOAMI_IMAGE}"
