"""Tests the permission matrix of operations by kind of user and API key. It covers every route.

Requests name no existing object, so they show who gets past the permission. test_scopes.py covers other namespaces.
"""

from typing import Any

import pytest

from api.catalog import all_routes, list_websocket_routes
from consensus.authorization.access import NAMESPACED, Access
from tests.api.conftest import Client, World
from tests.api.test_access import make_concrete_path
from tests.api.test_delegation import make_key, make_tenant
from tests.api.test_scopes import OURS, scoped

NONE, VIEW, OPERATE, ADMIN = Access.SELF, Access.VIEW, Access.OPERATE, Access.ADMIN
KINDS: dict[str, tuple[str | None, list[str | None], Access, Access]] = {
    # The user, the roles of a chain of keys (None: the default), and the access in the cluster and in the namespace.
    "anonymous": (None, [], Access.PUBLIC, Access.PUBLIC),
    "viewer": ("vera", [], VIEW, VIEW),
    "operator": ("olga", [], OPERATE, OPERATE),
    "admin": ("admin", [], ADMIN, ADMIN),
    "namespace member": ("nora", [], NONE, ADMIN),
    "tenant owner": ("sue", [], NONE, ADMIN),
    "tenant member": ("joe", [], NONE, OPERATE),
    "viewer's key": ("vera", [None], VIEW, VIEW),
    "operator's key": ("olga", [None], OPERATE, OPERATE),
    "admin's key": ("admin", [None], ADMIN, ADMIN),
    "admin's viewer key": ("admin", ["viewer"], VIEW, VIEW),
    "admin's operator key": ("admin", ["operator"], OPERATE, OPERATE),
    "admin's namespace key": ("admin", ["nora"], NONE, ADMIN),
    "key of an admin's viewer key": ("admin", ["viewer", None], VIEW, VIEW),
    "namespace member's key": ("nora", [None], NONE, ADMIN),
    "namespace member's viewer key": ("nora", ["viewer"], NONE, VIEW),
    "tenant owner's key": ("sue", [None], NONE, ADMIN),
    "tenant member's key": ("joe", [None], NONE, OPERATE),
    "tenant member's viewer key": ("joe", ["viewer"], NONE, VIEW),
}


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
async def test_each_kind_of_user_is_allowed_exactly_its_permitted_operations(kind: str) -> None:
    name, roles, in_cluster, in_namespace = KINDS[kind]
    world = World()
    await world.found()
    await make_tenant(world, Client(world, await world.login()))
    await scoped(world, OURS)
    client = Client(world, {} if name is None else await world.login(name))
    for number, role in enumerate(roles):
        client, _ = await make_key(world, client, f"key-{number}", role=role)

    def allows(route: Any) -> bool:
        return bool(route.access <= (in_namespace if route.required_permission.resource in NAMESPACED else in_cluster))

    wrong = {}
    # The logout comes last, because it ends the token.
    for route in sorted(all_routes(), key=lambda route: route.path == "/auth/logout"):
        if route.access is Access.PUBLIC:
            continue
        # HEAD gets the same status as GET without starting a stream.
        method, body = "HEAD" if route.reads else route.method, {} if route.body is None else {"json": {}}
        query = "?namespace=ours" if route.takes_namespace_parameter else ""
        path = f"/api{make_concrete_path(route)}{query}"
        status = (await world.app.test_client().open(path, method=method, headers=client.headers, **body)).status_code
        refusal = 401 if name is None else 403
        # The handlers of routes that are open to all users may refuse, too.
        passes = status != 401 and (status != 403 or route.access is Access.SELF)
        if not (passes if allows(route) else status == refusal):
            wrong[route.name] = status
    assert wrong == {}
    if name is not None and roles:
        authenticator = world.app.dispatcher.services.authenticator
        identity = authenticator.identify_token(client.headers["Authorization"].removeprefix("Bearer "))
        for socket in list_websocket_routes():
            assert identity.get_allowed_namespaces(socket.required_permission).holds("ours") is allows(socket), (
                socket.name
            )
