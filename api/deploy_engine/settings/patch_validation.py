"""Validates the patches and service extensions in a stack settings request before they are stored.

A deploy validates the rendered specs. These checks cover what a deploy cannot know, and services that do not exist yet.
"""

from collections.abc import Iterator

from api.deploy_engine.model.desired_state import DesiredObjects
from api.deploy_engine.render.service_extensions import extend_service
from api.deploy_engine.settings.patch import ServiceChange, StackSettingsChange
from api.dispatch.call import raise_for_problems
from consensus.model.app_spec import AppSpec, Port
from consensus.model.job import JobSpec
from consensus.model.spec_patch import apply_patch, format_dotted_path, parse_patch
from consensus.model.stack_settings import ServiceSettings, StackSettings

_PROTECTED_DATABASE_FIELDS = {
    "image": "`hivemind database add --image` or `hivemind database upgrade` changes it",
    "entrypoint": "it may give the server its password",
    "startup_check": "it may give the server its password",
    "mode": "two servers would damage the database",
    "autoscale": "two servers would damage the database",
}
_DEPENDENT_FIELDS = ("memswap_limit", "gpu_vendor", "without_copy", "pre_stop", "sidecars", "init_containers")
"""Fields whose validity depends on other fields, which the files may set."""


def check_patches_and_extends(body: StackSettingsChange, settings: StackSettings, running: DesiredObjects) -> None:
    """Raise `InvalidRequest` unless the request's patches and extensions are valid.

    `settings` must already include the request's changes.
    """
    raise_for_problems(
        (f"services.{name}.{field}", text)
        for name, change in body.services.items()
        for field, text in _list_service_patch_problems(name, change, settings, running)
    )


def _list_service_patch_problems(
    name: str, change: ServiceChange, settings: StackSettings, running: DesiredObjects
) -> Iterator[tuple[str, str]]:
    own = settings.get_service(name)
    extensions = sorted(other for other, each in settings.services.items() if each.extends == name)
    if extensions and (change.spec is None or change.extends):
        yield "extends" if change.extends else "spec", f"{', '.join(extensions)} extends {name}; change that first"
    if change.extends:
        yield from (("extends", text) for text in _check_extended_service(change.extends, settings, running))
    if own.database is not None and own.spec is not None and change.patch:
        yield from _check_database_patch(own, own.spec)
    spec = _find_spec(name, own, running)
    _, unused = apply_patch(spec or _make_placeholder_spec(name, own), parse_patch(change.patch))
    for path in unused if spec is not None or own.extends else ():
        advice = "; add a cron job with `extends`" * (path == ("schedule",))
        kind = "a job" if isinstance(spec, JobSpec) or own.has_schedule else "this service"
        yield f"patch.{format_dotted_path(path)}", f"expected none, because {kind} has no such field{advice}"
    if not running.has_service(own.extends or name) and own.spec is None:
        # Otherwise the first deploy would be refused, long after the mistake.
        patched, _ = apply_patch(_make_placeholder_spec(name, own), own.patch)
        named = change.patch.keys() - _DEPENDENT_FIELDS
        yield from ((f"patch.{path}", text) for path, text in patched.problems() if _get_top_level_field(path) in named)


def _get_top_level_field(path: str) -> str:
    return path.partition(".")[0].partition("[")[0]


def _find_spec(name: str, own: ServiceSettings, running: DesiredObjects) -> AppSpec | JobSpec | None:
    """Return the spec that tells whether the service is an app or a job, or None.

    Return None for a service that extends another service: its settings decide its kind, not the running spec.
    """
    return None if own.extends else own.spec or running.specs.get(name)


def _make_placeholder_spec(name: str, own: ServiceSettings) -> AppSpec | JobSpec:
    app = AppSpec(name=name, image=name, ports=[Port(80)])
    return extend_service(name, app, own) if own.extends or own.has_schedule else app


def _check_extended_service(parent: str, settings: StackSettings, running: DesiredObjects) -> Iterator[str]:
    own = settings.get_service(parent)
    known = sorted(name for name in running.specs.keys() - settings.databases if not settings.get_service(name).extends)
    if own.extends:
        yield f"expected {own.extends!r}, because {parent} extends that service"
    elif own.database is not None:
        yield f"expected a service that is no database, got {parent!r}"
    elif known and parent not in known and own.spec is None:
        yield f"expected one of {', '.join(known[:20])}, got {parent!r}"


def _check_database_patch(own: ServiceSettings, spec: AppSpec) -> Iterator[tuple[str, str]]:
    patched, _ = apply_patch(spec, own.patch)
    for field, reason in _PROTECTED_DATABASE_FIELDS.items():
        if getattr(patched, field) != getattr(spec, field):
            yield f"patch.{field}", f"expected none for an added database: {reason}"
    if not (set(spec.volumes) <= set(patched.volumes) and set(spec.secrets) <= set(patched.secrets)):
        yield "patch", "an added database must keep the mounts of its data and its password"
    if any(patched.env.get(key) != text for key, text in spec.env.items()):
        yield "patch.env", "an added database must keep the variables for its data and its password"
