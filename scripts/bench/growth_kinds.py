"""The kinds of objects whose number the benchmark of growth multiplies, and the requests about them. Pure."""

from collections.abc import Callable, Sequence

from msgspec import Struct

IMAGE = "hivemind/sleeper"


class Request(Struct, frozen=True):
    """`path` is below /api. It encodes as an operation of a batch."""

    method: str
    path: str
    body: object = None


class Kind(Struct, frozen=True, kw_only=True):
    """
    Attributes:
        size: the number of objects in the small cluster.
        write: what `create` is called in the report.
        create: the request that makes an object with a name, in the measurement.
        store: the requests that make a stored object with a name, before the measurement.
        path: where the objects of `create` are read and deleted by name.
        page: the request for a page of the list.
        in_memory: whether containers are only simulated, because there are too many for processes.
        routed: whether `create` makes the proxy serve the object's domain.
    """

    size: int
    write: str
    create: Callable[[str], Request]
    store: Callable[[str], Sequence[Request]]
    path: str = "/apps"
    page: str
    in_memory: bool = False
    routed: bool = False


def deploy_app(name: str, replicas: int = 0, **more: object) -> Request:
    spec = {"name": name, "image": IMAGE, "command": ["sleep", "86400"], "replicas": replicas, **more}
    return Request("POST", "/deploy", spec)


def name_domain(app: str) -> str:
    return f"{app}.example.test"


def _deploy_with_domain(name: str) -> Request:
    return deploy_app(name, ports=[{"container_port": 80}], routes=[{"domain": name_domain(name), "tls": "off"}])


def _create_secret(name: str) -> Request:
    return Request("POST", "/security/secrets/create", {"name": name, "value": f"the password of {name}"})


KINDS = {
    "apps": Kind(
        size=1000, write="deploy", create=deploy_app, store=lambda name: [deploy_app(name)], page="/apps?limit=100"
    ),
    "containers": Kind(
        size=250,
        write="deploy",
        create=deploy_app,
        store=lambda name: [deploy_app(name, 1)],
        page="/containers?limit=100",
        in_memory=True,
    ),
    "domains": Kind(
        size=200,
        write="deploy with a domain",
        create=_deploy_with_domain,
        store=lambda name: [_deploy_with_domain(name)],
        page="/domains?limit=100",
        routed=True,
    ),
    "secrets": Kind(
        size=1000,
        write="new secret",
        create=_create_secret,
        store=lambda name: [_create_secret(name)],
        path="/security/secrets",
        page="/security/secrets?limit=100",
    ),
    "nodes": Kind(size=10, write="deploy", create=deploy_app, store=lambda name: [], page="/nodes?limit=10"),
}
