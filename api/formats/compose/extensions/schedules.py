"""Translates compose services with `x-hivemind.schedule` into scheduled jobs. Pure.

Such a service is first translated into an app, so that it supports all the usual service settings.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from msgspec import inspect
from msgspec.structs import replace

from api.deploy_engine.model.desired_state import DeployNote, convert_or_note
from api.formats.compose.extensions.routes import EXTENSION, SCHEDULE_FIELDS, coerce_scalars
from api.formats.compose.model import ComposeProject, ComposeService
from consensus.log.feature_levels import SCHEDULED_SERVICES
from consensus.model.app_spec import AppSpec
from consensus.model.job import JobSpec
from consensus.model.workload import WorkloadSpec
from consensus.store.state import State

_APP_ONLY_FIELDS = ("routes", "image_updates", "database", "without_copy")


def read_job_settings_by_service(
    project: ComposeProject, apps: Mapping[str, AppSpec], notes: list[DeployNote]
) -> dict[str, Mapping[str, Any]]:
    """Return the job settings of each service that has a schedule. `apps` and the result are keyed by service."""
    schedules: dict[str, Mapping[str, Any]] = {}
    for name in apps:
        own, place = project.services[name].get(EXTENSION), f"services.{name}.{EXTENSION}"
        if not isinstance(own, dict):
            continue
        settings = {field: own[field] for field in SCHEDULE_FIELDS if own.get(field) is not None}
        if "schedule" in own and "schedule" not in settings:
            notes.append(DeployNote(f"{place}.schedule", 'expected a cron schedule such as "0 3 * * *"', refused=True))
        elif "schedule" in own:
            schedules[name] = coerce_scalars(settings, inspect.type_info(JobSpec))
            message = "expected none with `schedule`: the service runs only at those times"
            notes += [
                DeployNote(f"{place}.{field}", message, refused=True) for field in _APP_ONLY_FIELDS if own.get(field)
            ]
        else:
            notes += [DeployNote(f"{place}.{field}", "expected `schedule`, too", refused=True) for field in settings]
    return schedules


def drop_long_running_settings(name: str, app: AppSpec, notes: list[DeployNote]) -> AppSpec:
    """Return a scheduled service's app without the settings that apply only to long-running services.

    These settings only cause a warning, because services often inherit them through a YAML anchor or `extends`.
    """
    labels = {label: value for label, value in app.labels.items() if not label.lower().startswith("traefik.")}
    ignored = {
        "ports": any(port.host_port for port in app.ports),
        "labels of Traefik": labels != app.labels,
        "healthcheck": app.health_check is not None and not app.health_check.disable,
        "deploy.replicas": app.replicas > 1,
    }
    if keys := [key for key, is_given in ignored.items() if is_given]:
        notes.append(DeployNote(f"services.{name}", f"ignored in a service with a schedule: {', '.join(keys)}"))
    return replace(app, labels=labels, ports=[], health_check=None, image_updates=None, database=None)


def make_scheduled_jobs(
    services: Mapping[str, ComposeService],
    apps: Mapping[str, AppSpec],
    schedules: Mapping[str, Mapping[str, Any]],
    notes: list[DeployNote],
) -> dict[str, JobSpec]:
    """Return a job for each service in `schedules`. `apps` and the result are keyed by app name."""
    notes += _refuse_depends_on_scheduled(services, schedules)
    jobs = {}
    for service, settings in schedules.items():
        app, place = apps.get(service.lower()), f"services.{service}"
        if app is None or app.sidecars:
            message = "expected a service that shares its network with no other: they would all run at the same times"
            notes.append(DeployNote(f"{place}.{EXTENSION}.schedule", message, refused=True))
        elif app.is_global:
            notes.append(
                DeployNote(f"{place}.deploy.mode", "expected replicated: a schedule runs on one node", refused=True)
            )
        elif (job := _make_job(app, settings, place, notes)) is not None:
            jobs[job.name] = job
            notes += _warn_job_misses_image_updates(job, apps, place)
    return jobs


def check_schedule_feature_level(state: State, jobs: Iterable[str]) -> Iterator[DeployNote]:
    """Refuse schedules until all nodes are upgraded.

    Older nodes would neither pause the jobs during migrations, nor stop them with their stack.
    """
    for name in jobs if state.feature_level < SCHEDULED_SERVICES else ():
        message = "needs all nodes upgraded; until then, use `hivemind job create --schedule`"
        yield DeployNote(f"services.{name}.{EXTENSION}.schedule", message, refused=True)


def _make_job(app: AppSpec, settings: Mapping[str, Any], place: str, notes: list[DeployNote]) -> JobSpec | None:
    # Mimic a single container under docker compose: no concurrent runs, and no retries unless `restart` is set to
    # retry.
    defaults: dict[str, Any] = {"concurrency_policy": "forbid"}
    if app.restart.policy != "on-failure":
        defaults["backoff_limit"] = 0
    elif app.restart.max_attempts is not None:
        defaults["backoff_limit"] = app.restart.max_attempts
    given = {"name": app.name, "image": app.image, **defaults, **settings}
    job = convert_or_note(given, JobSpec, f"{place}.{EXTENSION}", notes)
    if job is None:
        return None
    job = replace(
        job,
        **{field: getattr(app, field) for field in WorkloadSpec.__struct_fields__},
        depends_on=[replace(each, restart=False) for each in app.depends_on],
        suspended=app.replicas == 0,
    )
    for path, text in job.problems():
        is_own = path.partition(".")[0] in SCHEDULE_FIELDS
        notes.append(DeployNote(f"{place}.{EXTENSION}.{path}" if is_own else f"{place}.{path}", text, refused=True))
    return job


def _refuse_depends_on_scheduled(
    services: Mapping[str, ComposeService], scheduled: Mapping[str, object]
) -> Iterator[DeployNote]:
    for name, service in services.items():
        for needed in sorted(service.depends_on.keys() & scheduled.keys()):
            message = f"expected a service without a schedule: a deploy does not run {needed}, so {name} cannot wait"
            yield DeployNote(f"services.{name}.depends_on.{needed}", message, refused=True)


def _warn_job_misses_image_updates(job: JobSpec, apps: Mapping[str, AppSpec], place: str) -> Iterator[DeployNote]:
    for app in apps.values():
        if app.image == job.image and app.image_updates is not None and app.image_updates.mode == "auto":
            yield DeployNote(
                place,
                f"keeps its image when `image_updates` gives {app.name} a new one;"
                " `hivemind stack deploy --pull always` updates both",
            )
            return
