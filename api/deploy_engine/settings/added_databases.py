"""Completes add-on databases with the image, password, volume and networks that depend on the cluster state.

An add-on ("added") database is one that the user adds through a stack's settings, not through its files.
"""

import secrets
from collections.abc import Iterable

from msgspec import UNSET
from msgspec.structs import replace

from api.deploy_engine.model.database_specs import (
    ENGINE_LABEL,
    add_set_password_step,
    get_default_url_variable,
    make_data_volume_name,
    make_database_app_spec,
    make_password_mount,
)
from api.deploy_engine.model.desired_state import ComposeContent, DesiredObjects
from api.deploy_engine.render.database_passwords import uses_password
from api.deploy_engine.settings.patch import DatabaseChange, StackSettingsChange
from api.http.errors import Conflict
from consensus.apply.stack_change_blockers import find_target_spec
from consensus.model.added_database import IMAGE_LABEL, find_added_database_volume
from consensus.model.app_spec import STACK_LABEL, AppSpec
from consensus.model.database import guess_postgres_major
from consensus.model.database_settings import DatabaseSettings
from consensus.model.namespace import format_for_command
from consensus.model.setting import read_settings_section
from consensus.model.stack_settings import StackSettings
from consensus.model.volume_group import PolicyRequest
from consensus.model.workload import WorkloadSpec
from consensus.queries.deploys.stack_deploys import find_row_by_name, is_app_down
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.queries.volumes.volume_groups import count_pool_capable_nodes, make_database_policy
from consensus.store.name_resolution import find_or_make_row_key
from consensus.store.state import State

_PASSWORD_BYTES = 24


def with_database_defaults(
    state: State, stack: str, body: StackSettingsChange, settings: StackSettings, running: DesiredObjects
) -> StackSettingsChange:
    """Return `body` with the spec and all fields filled in for each database that it adds or changes.

    Raises `Conflict` if a change is not possible.
    """
    services = dict(body.services)
    for name, change in body.services.items():
        if (given := change.database) is None:
            continue
        own = settings.get_service(name)
        if own.database is None or own.spec is None:
            _check_new_database(
                state, stack, name, given, is_taken=own.is_added_through_settings or running.has_service(name)
            )
            default = getattr(read_settings_section(state.settings, DatabaseSettings), f"{given.engine}_image")
            has_data = find_row_by_name(state, "volumes", stack, make_data_volume_name(name)) is not None
            retained = has_data and settings.retained_images.get(name)
            image = given.image or _find_image_for_data(state, stack, name) or retained or default
            spec, variable, clients = (
                make_database_app_spec(name, given.engine, image),
                get_default_url_variable(given.engine),
                None,
            )
        elif own.database.engine != given.engine:
            raise Conflict(f"services.{name}.database.engine: {name} is {own.database.engine}; choose another name")
        else:
            spec = replace(own.spec, image=_find_image_for_data(state, stack, name) or own.spec.image)
            spec = _with_compatible_image(state, stack, spec, given.image or spec.image)
            variable, clients = own.database.variable, own.database.services
        spec = add_set_password_step(spec, given.engine) if given.applies_password else spec
        clients = clients if given.services is UNSET else given.services
        database = replace(given, variable=given.variable or variable, services=clients)
        services[name] = replace(change, spec=spec, database=database)
    return replace(body, services=services)


def _check_new_database(state: State, stack: str, name: str, given: DatabaseChange, *, is_taken: bool) -> None:
    if is_taken:
        raise Conflict(f"services.{name}: stack {stack!r} already has a service {name!r}; choose another name")
    volume = find_row_by_name(state, "volumes", stack, make_data_volume_name(name))
    if volume is not None and volume.labels.get(ENGINE_LABEL) != given.engine:
        raise Conflict(
            f"services.{name}: volume {make_data_volume_name(name)} exists, and is not from an added"
            f" {given.engine} database;"
            " choose another name"
        )


def _with_compatible_image(state: State, stack: str, spec: AppSpec, image: str) -> AppSpec:
    """Return `spec` with a new image. Raises `Conflict` if that changes the data's major version.

    A server that has never run is exempt, because it may have the wrong image for its data, which the user must be able
    to correct.
    """
    app = find_row_by_name(state, "apps", stack, spec.name)
    known = None if app is None else state.databases.get(app.name)
    if known is not None and known.data is not None:
        major: int | None = known.data.major
    else:
        major = None if app is None or is_app_down(state, app) else guess_postgres_major(spec.image)
    if spec.database is not None and image != spec.image and len({major, guess_postgres_major(image)} - {None}) > 1:
        raise Conflict(
            f"services.{spec.name}.database.image: another major version cannot read the data; convert it with"
            f" `hivemind database upgrade {format_for_command(spec.name, stack)} --image {image}`"
        )
    return replace(spec, image=image)


def with_images_matching_data(state: State, stack: str, settings: StackSettings) -> StackSettings:
    """Return `settings` with the image that each database's data needs, for example after `database upgrade`.

    Call this on the stored settings, before applying a change that may choose another image.
    """
    services = dict(settings.services)
    for name in settings.databases:
        own = services[name]
        if own.spec is not None and (image := _find_image_for_data(state, stack, name)):
            services[name] = replace(own, spec=replace(own.spec, image=image))
    return replace(settings, services=services)


def _find_image_for_data(state: State, stack: str, name: str) -> str:
    """Return the image of a database's server, or else the image recorded on its volume, or else ""."""
    if (app := find_row_by_name(state, "apps", stack, name)) is not None and find_added_database_volume(
        app.spec
    ) is not None:
        return find_target_spec(state, app).image
    volume = find_row_by_name(state, "volumes", stack, make_data_volume_name(name))
    return "" if volume is None else volume.labels.get(IMAGE_LABEL, "")


def list_databases_without_app(state: State, stack: str, settings: StackSettings) -> list[str]:
    """Return the add-on databases that have no app, as happens when a one-off command runs after `stack rm`."""
    return [name for name in settings.databases if find_row_by_name(state, "apps", stack, name) is None]


def add_database_resources(state: State, stack: str, wanted: DesiredObjects) -> DesiredObjects:
    """Return `wanted`, the desired objects, plus the networks, volume settings and passwords of add-on databases.

    Raises `Conflict`.
    """
    if (settings := wanted.settings) is None or not (names := sorted(settings.databases.keys() & wanted.apps.keys())):
        return wanted
    apps, volumes, contents = dict(wanted.apps), dict(wanted.volumes), dict(wanted.secrets)
    policies = dict(wanted.volume_policies)
    for name in names:
        app = find_row_by_name(state, "apps", stack, name)
        running = None if app is None else app.spec
        clients = (spec for spec in wanted.workloads if spec.name != name and uses_password(spec, name))
        networks = _choose_networks(stack, () if running is None else running.networks, clients)
        apps[name] = replace(apps[name], networks=networks)
        volume, password = make_data_volume_name(name), make_password_mount(name).name
        has_volume = find_row_by_name(state, "volumes", stack, volume) is not None
        if volume in volumes and not has_volume:
            labels = {**volumes[volume].labels, ENGINE_LABEL: settings.databases[name].engine}
            volumes[volume] = replace(volumes[volume], labels=labels)
            # For a managed PostgreSQL, the cluster sets up replication automatically.
            if apps[name].database is None and (request := _make_volume_replication_policy(state, stack, volume)):
                policies.setdefault(volume, request)
        if find_row_by_name(state, "secrets", stack, password) is None:
            if has_volume:
                raise Conflict(
                    f"database {name}: volume {volume} exists, but the secret with its password was deleted. Create it"
                    f" again with `hivemind secret create {format_for_command(password, stack)}`, or"
                    " choose another name"
                )
            contents[password] = ComposeContent(content=secrets.token_hex(_PASSWORD_BYTES), labels={STACK_LABEL: stack})
    return replace(wanted, apps=apps, volumes=volumes, secrets=contents, volume_policies=policies)


def _choose_networks(stack: str, present: Iterable[str], clients: Iterable[WorkloadSpec]) -> list[str]:
    """Return the networks that the database must join to reach its clients.

    It never leaves a network, because a deploy may include only some of its clients.
    """
    joined = {f"{stack}_default", *present}
    for client in clients:
        if client.networks and joined.isdisjoint(client.networks):
            # An external network would let other stacks connect.
            joined.add(min(client.networks, key=lambda each: not each.startswith(f"{stack}_")))
    return sorted(joined)


def _make_volume_replication_policy(state: State, stack: str, volume: str) -> PolicyRequest | None:
    if not (hosts := count_pool_capable_nodes(state, stack)):
        return None
    copies = make_database_policy(
        state, find_or_make_row_key(make_namespace_lookup(state, "volumes"), stack, volume), hosts
    ).copies
    # Without an explicit number of copies, a replica is added when the cluster grows.
    return PolicyRequest(pooled=True, copies=copies if copies > 1 else None)
