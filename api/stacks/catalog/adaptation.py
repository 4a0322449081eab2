"""Adapts the compose project of an app catalog template to its images, the cluster and the user's choices."""

from msgspec.structs import replace

from api.deploy_engine.model.desired_state import DesiredObjects
from api.http.errors import translate_refusal
from api.stacks.catalog.data_mount_checks import correct_mounts, find_mount_corrections, map_service_storage
from api.stacks.catalog.data_protection import (
    add_default_volume_setting,
    can_fail_over_volumes,
    enable_managed_databases,
    has_replicated_volumes,
)
from api.stacks.catalog.image_metadata import ImageMetadataCache
from api.stacks.catalog.install_record import InstallRecord
from api.stacks.catalog.model import TemplateInstallBody
from api.stacks.catalog.ports import choose_route_ports, list_published_ports, remap_ports, require_published_ports
from api.stacks.catalog.project_draft import ProjectDraft
from consensus.log.feature_levels import ADAPTED_TEMPLATES
from consensus.outcomes import refuse_feature_level
from consensus.queries.volumes.volume_groups import count_pool_capable_nodes
from consensus.store.state import State


def adapt_template_project(
    state: State,
    stack: str,
    layout: ProjectDraft,
    wanted: DesiredObjects,
    *,
    images: ImageMetadataCache,
    body: TemplateInstallBody,
    record: InstallRecord,
    is_new: bool,
) -> InstallRecord:
    """Adapt the template's compose project `layout` in place.

    Return the stack's install `record`, updated with the choices that later updates must repeat.

    `wanted` holds the objects that `layout` describes. Data placement is decided only if the stack `is_new`, with no
    apps and no volumes. Raises ApiError or BrokenTemplate.
    """
    # A node with an older Hivemind version would drop the user's choices from the record, and undo them in its next
    # update.
    can_record = state.feature_level >= ADAPTED_TEMPLATES
    if (body.ports or body.durable_responses) and not can_record:
        raise translate_refusal(refuse_feature_level(state.feature_level, ADAPTED_TEMPLATES))
    require_published_ports(body.ports, list_published_ports(layout))
    protect = record.protect if body.protect is None else body.protect
    protect = (can_fail_over_volumes(state, stack) or None) if protect is None else protect
    exposed = {name: ports for name, app in wanted.apps.items() if (ports := images.facts[app.image].ports)}
    guessed = {each.service.lower() for each in layout.guesses}
    exposed = {name: ports for name, ports in (record.exposed | exposed).items() if name in guessed}
    record = replace(record, protect=protect, ports=record.ports | body.ports, exposed=exposed)
    if body.durable_responses is not None:
        record = replace(record, durable_responses=body.durable_responses)
    storage = map_service_storage(wanted, images.facts)
    if is_new and can_record:
        pooled = count_pool_capable_nodes(state, stack) > 0 and (protect is not False or body.backups is not None)
        record = replace(record, pooled=pooled, mounts=find_mount_corrections(storage))

    remap_ports(layout, record.ports)
    choose_route_ports(layout, record.exposed)
    layout.warnings += correct_mounts(layout, record.mounts)
    if record.durable_responses is not None:
        layout.get_hivemind_extension()["durable_responses"] = "true" if record.durable_responses else "false"
    if record.pooled:
        add_default_volume_setting(layout, wanted, "pooled", "true")
    if protect:
        add_default_volume_setting(layout, wanted, "copies", "2")
    elif protect is False and record.pooled and not has_replicated_volumes(state, stack):
        # Without an explicit replica count, the cluster would add replicas later. With an explicit count of 1, a deploy
        # would delete any existing replicas.
        add_default_volume_setting(layout, wanted, "copies", "1")
    # Do this even on a single node, so that a later replica is synchronous without a restart, and backups keep their
    # format.
    if protect or (protect is None and record.pooled):
        in_volumes = (name for name, each in storage.items() if each.volume)
        managed = (name for name, app in images.running.items() if app.database)
        enable_managed_databases(layout, wanted, {*in_volumes, *record.mounts, *managed})
    return record
