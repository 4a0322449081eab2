"""API routes for cloud machines: list all, and create, start, stop and delete those that the cluster owns."""

from typing import Annotated, Any
from uuid import uuid4

import trio
from msgspec import Meta, Struct, field
from msgspec.structs import replace

from api.dispatch.call import Call
from api.http.errors import Conflict, InvalidRequest, NotFound
from api.http.parameter import Kind, Parameter
from api.http.responses import Message, Response
from api.interfaces.cloud import PowerChange
from api.interfaces.cloud_types import CloudRefusal, FoundInstances
from api.resources.listing import ListEndpointSpec
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from api.views.cloud_instance import (
    CloudInstanceItem,
    list_instance_items,
    make_instance_item,
    make_instance_item_from_record,
)
from consensus.authorization.access import Access
from consensus.commands import DeleteCloudMachine
from consensus.model.cloud_machine import CloudMachine, MachineName, MachinePhase, MachineSpec
from consensus.model.cloud_provider import Place, Word
from consensus.model.namespace import Name
from consensus.queries.nodes.machine_request import UnreachableCluster, make_create_machine_command

CREATE_WAIT_S = 25.0
"""How long a create request waits for the provider. After that, the machine is reported as pending."""
FORCE = Parameter("force", Kind.BOOLEAN, "delete the machine without moving its containers to other nodes")
_INSTANCE = "machine_name"


class CloudInstanceBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to create a cloud machine.

    Attributes:
        provider: the name of a cloud provider.
        region: the provider's region, or empty.
        disk_size_gb: the disk size. Defaults to that of the instance type or the image.
        image: the provider's name for the OS image. Defaults to the newest Debian.
        network, ssh_keys: default to the provider's settings.
        labels: the labels of the node that the machine becomes.
        join: whether the machine joins the cluster as a node.
        dry_run: whether to only validate the request with the provider.
    """

    name: MachineName
    provider: Name
    region: str = ""
    zone: Place = ""
    instance_type: Word
    disk_size_gb: Annotated[int, Meta(ge=1, le=65536)] | None = None
    image: Place = ""
    network: Place = ""
    ssh_keys: list[str] = field(default_factory=list)
    tags: dict[str, str] = field(default_factory=dict)
    labels: dict[str, str] = field(default_factory=dict)
    join: bool = True
    dry_run: bool = False


async def list_cloud_instances(call: Call) -> Response:
    """List the machines at all cloud providers, or at one of them.

    If a provider does not respond, `problems` gives the reason, and only the cluster's own machines there are listed.
    """
    chosen, state = call.query.text("provider") or "", call.state
    if chosen and chosen not in state.cloud_providers:
        found = FoundInstances({}, [])
    else:
        found = await call.deps.cloud.instances(chosen)
    items = sorted(list_instance_items(call.state, found, chosen), key=lambda item: (item.provider, item.name, item.id))
    answer = await call.paginate(items, lambda item: item)
    return replace(answer, data={**answer.data, "problems": found.troubles}) if found.troubles else answer


async def create_cloud_instance(call: Call) -> Response:
    """Create a machine at a cloud provider. It installs the cluster's version of Hivemind, and becomes a node."""
    body = await call.decode_body(CloudInstanceBody)
    provider = call.state.cloud_providers.get(body.provider)
    if provider is None:
        known = ", ".join(sorted(call.state.cloud_providers)) or "none"
        raise NotFound(f"there is no cloud provider {body.provider!r}; there are: {known}")
    if body.region not in ("", provider.region):
        raise InvalidRequest(
            f"region: expected {provider.region!r}, that of provider {provider.name!r}, got {body.region!r}."
            " Add another provider for another region"
        )
    spec = MachineSpec(
        provider=body.provider,
        instance_type=body.instance_type,
        zone=body.zone,
        disk_size_gb=body.disk_size_gb or 0,
        image=body.image,
        network=body.network,
        ssh_keys=body.ssh_keys,
        tags=body.tags,
        labels=body.labels,
    )
    try:
        command = make_create_machine_command(
            call.state,
            body.name,
            spec,
            operation=str(uuid4()),
            key=call.deps.fingerprint_key(),
            now_s=call.now_s,
            scheme=call.deps.settings.scheme,
            joins=body.join,
            created_by=call.identity.user_id,
        )
    except UnreachableCluster as error:
        raise Conflict(f"{error}, or create the machine with join: false") from error
    if body.dry_run:
        await call.perform_dry_run(command)
        try:
            await call.deps.cloud.dry_run_machine_creation(body.name, spec)
        except CloudRefusal as error:
            raise InvalidRequest(str(error)) from error
        return Response(
            replace(
                make_instance_item_from_record(call.state, command.machine), message="Dry run: no machine was created"
            )
        )
    await call.propose(command)
    return Response(await _wait_for_machine_creation(call, body.name), status=201)


async def _wait_for_machine_creation(call: Call, name: str) -> CloudInstanceItem:
    """Wait for the provider's response, and return the new machine. Raises Conflict with the provider's error."""
    replica = call.deps.replica
    with trio.move_on_after(CREATE_WAIT_S):
        while (row := replica.state.cloud_machines.get(name)) is not None and row.phase is MachinePhase.PENDING:
            await replica.watch.wait_past_index(replica.watch.index)
    if row is None:
        raise Conflict(f"machine {name!r} was deleted meanwhile")
    if row.phase is MachinePhase.FAILED:
        await call.deps.proposer.propose(DeleteCloudMachine(name=name))
        raise Conflict(row.message)
    if row.failed:
        raise Conflict(f"{row.message.rstrip('.')}. The provider has kept the machine, which is being deleted")
    item = make_instance_item_from_record(replica.state, row)
    return replace(item, state="pending") if row.phase is MachinePhase.CREATED else item


def _require_machine(call: Call) -> CloudMachine:
    return call.require_row_named_in_path(call.state.cloud_machines, _INSTANCE, "machine of this cluster")


async def get_cloud_instance(call: Call) -> Response:
    """Get a machine that the cluster has created."""
    row = _require_machine(call)
    found = (await call.deps.cloud.instances(row.spec.provider)).instances.get(row.spec.provider, [])
    instance = next((each for each in found if each.operation == row.operation), None)
    if instance is None:
        return Response(make_instance_item_from_record(call.state, row))
    return Response(make_instance_item(call.state, row.spec.provider, row, instance))


async def delete_cloud_instance(call: Call) -> Response:
    """Delete a machine that the cluster has created, after its containers have moved to other nodes."""
    row = _require_machine(call)
    await call.propose(DeleteCloudMachine(name=row.name, force=call.query.boolean(FORCE.name)))
    done = "forgotten" if row.phase is MachinePhase.FAILED else "being deleted"
    return Response(Message(name=row.name, message=f"Machine is {done}"))


async def start_cloud_instance(call: Call) -> Response:
    """Start a machine that the cluster has created."""
    return await _change_power(call, "start")


async def stop_cloud_instance(call: Call) -> Response:
    """Stop a machine that the cluster has created. Drain its node first."""
    return await _change_power(call, "stop")


async def _change_power(call: Call, change: PowerChange) -> Response:
    row = _require_machine(call)
    if row.phase is not MachinePhase.CREATED:
        raise Conflict(f"machine {row.name!r} is {row.phase}")
    await call.deps.cloud.change_power(row.spec.provider, row.instance_id, change)
    call.note()
    return Response(Message(name=row.name, message=f"Machine is being {'started' if change == 'start' else 'stopped'}"))


_SINGLE_INSTANCE_ROUTE: dict[str, Any] = {
    "path": f"/cloud/instances/{{{_INSTANCE}}}",
    "subject": RouteTargetRow("cloud_machines", _INSTANCE),
}
ROUTES = (
    Route(
        method="GET",
        path="/cloud/instances",
        access=Access.VIEW,
        permission="cloud-instances:read",
        handler=list_cloud_instances,
        listing=ListEndpointSpec("instances", CloudInstanceItem),
    ),
    Route(
        method="POST",
        path="/cloud/instances",
        access=Access.ADMIN,
        permission="cloud-instances:create",
        handler=create_cloud_instance,
        body=CloudInstanceBody,
        answer=CloudInstanceItem,
        status=201,
        other_answers=((200, CloudInstanceItem),),
        replicated=False,
    ),
    Route(
        method="GET",
        access=Access.VIEW,
        permission="cloud-instances:read",
        handler=get_cloud_instance,
        answer=CloudInstanceItem,
        **_SINGLE_INSTANCE_ROUTE,
    ),
    Route(
        method="DELETE",
        access=Access.ADMIN,
        permission="cloud-instances:delete",
        handler=delete_cloud_instance,
        parameters=(FORCE,),
        answer=Message,
        **_SINGLE_INSTANCE_ROUTE,
    ),
    *(
        Route(
            method="POST",
            path=f"{_SINGLE_INSTANCE_ROUTE['path']}/{change}",
            access=Access.ADMIN,
            permission="cloud-instances:update",
            handler=handler,
            answer=Message,
            subject=_SINGLE_INSTANCE_ROUTE["subject"],
            replicated=False,
        )
        for change, handler in (("start", start_cloud_instance), ("stop", stop_cloud_instance))
    ),
)
