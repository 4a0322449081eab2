"""Tests that an image's HEALTHCHECK is used if the app defines no check."""

import secrets
from typing import Any

import pytest

from consensus.model.app_spec import AppSpec
from consensus.model.health_check import HealthCheck
from consensus.model.task import Health, Task
from runtime import labels
from runtime.engine.base import ImageHealthCheck, ImageRef
from runtime.engine.docker.engine import DockerEngine
from runtime.engine.docker.image_conversion import parse_image_ref
from runtime.engine.docker_api import Docker
from runtime.health.probe_plan import CommandTarget
from runtime.tasks.container_spec import ReplicaSettings, container_spec
from runtime.tasks.lifecycle_effects import StartProbes
from tests.runtime.tasks.test_transitions import Bench, container
from tests.support.engine_api import EngineApi
from tests.support.images import busybox_archive

CHECK = ImageHealthCheck(command=("true",), interval_s=30.0, timeout_s=30.0, retries=3, start_period_s=0.0)
_TASK = Task(id="web.1", app="web", slot=1, revision=1, generation=1, created_at_s=1.0)


def _labels(spec: AppSpec, task: Task = _TASK) -> dict[str, str]:
    image = ImageRef(image_id="i", digest=None, architecture="amd64", health_check=CHECK)
    made = container_spec(ReplicaSettings(task=task, spec=spec, cluster_id="c", node_id="n"), spec, image=image)
    return dict(made.labels)


@pytest.mark.parametrize(
    ("config", "command"),
    [
        ({"Healthcheck": {"Test": ["CMD", "check", "-v"]}}, ("check", "-v")),
        ({"Healthcheck": {"Test": ["CMD-SHELL", "check -v"]}}, ("/bin/sh", "-c", "check -v")),
        (
            {"Healthcheck": {"Test": ["CMD-SHELL", "check"]}, "Shell": ["/bin/bash", "-ec"]},
            ("/bin/bash", "-ec", "check"),
        ),
        ({"Healthcheck": {"Test": ["NONE"]}}, None),
        ({"Healthcheck": {"Test": []}}, None),
        ({}, None),
    ],
)
def test_dockerfile_healthcheck_forms_are_parsed(config: dict[str, Any], command: tuple[str, ...] | None) -> None:
    found = parse_image_ref({"Id": "i", "Config": config}).health_check
    assert (found and found.command) == command


def test_times_of_an_image_check_are_nanoseconds() -> None:
    check = {"Test": ["CMD", "true"], "Interval": 5_000_000_000, "Timeout": 500_000_000, "StartPeriod": 60_000_000_000}
    found = parse_image_ref({"Id": "i", "Config": {"Healthcheck": {**check, "Retries": 5}}}).health_check
    assert found == ImageHealthCheck(command=("true",), interval_s=5.0, timeout_s=0.5, retries=5, start_period_s=60.0)


@pytest.mark.parametrize(
    ("own", "health", "command"),
    [
        (None, Health.STARTING, ("true",)),
        (HealthCheck(command="own"), Health.STARTING, ("/bin/sh", "-c", "own")),
        (HealthCheck(disable=True), Health.NONE, None),
    ],
)
def test_the_apps_check_overrides_the_images(
    own: HealthCheck | None, health: Health, command: tuple[str, ...] | None
) -> None:
    spec = AppSpec(name="web", image="i", health_check=own)
    bench = Bench(spec)
    bench.running(container(labels=_labels(spec)))
    assert bench.status.health is health
    checks = bench.only(StartProbes).checks
    found = None if checks is None or checks.health is None else checks.health.target
    assert found == (None if command is None else CommandTarget("c1", command))


def test_a_job_is_not_probed() -> None:
    run = Task(id="job.1", app="job", slot=1, revision=1, generation=1, created_at_s=1.0, run="job.run")
    assert labels.IMAGE_CHECK not in _labels(AppSpec(name="job", image="i"), run)


@pytest.mark.docker
async def test_only_the_node_probes(docker_host: str) -> None:
    """The engine's own probes of the image's check are turned off."""
    name = f"checked{secrets.token_hex(4)}:1"
    api = EngineApi(docker_host)
    api.load_image(busybox_archive(name, health_check={"Test": ["CMD", "true"]}))
    engine = DockerEngine(Docker(docker_host))
    try:
        image = await engine.ensure_image(name)
        assert image.health_check == CHECK
        spec = AppSpec(name="web", image=name, command=["sleep", "60"])
        made = container_spec(ReplicaSettings(task=_TASK, spec=spec, cluster_id="c", node_id="n"), spec, image=image)
        engine_id = await engine.create(made)
        try:
            assert api.call("GET", f"/containers/{engine_id}/json")["Config"]["Healthcheck"]["Test"] == ["NONE"]
        finally:
            await engine.remove(engine_id, force=True)
    finally:
        await engine.aclose()
        api.call("DELETE", f"/images/{name}?force=1")
