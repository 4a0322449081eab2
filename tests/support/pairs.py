"""Pairs of a write at one node and a request at another that depends on it, for each kind of noun."""

import itertools
from collections.abc import Iterator, Sequence
from typing import Any

import httpx2

from tests.support.certificates import self_signed

Request = tuple[str, str, Any]
"""Method, path below ``/api``, and body."""
_PASSWORD = "four plain words here"
_TARGET = {"type": "directory", "path": "/var/backups/never-written"}


def _list_chains(name: str) -> Iterator[list[Request]]:
    """Yield chains of requests in which each depends on the one before. The last one deletes what the first created."""
    app = {"name": name, "image": "busybox:local", "resolve_image": False, "command": ["sleep", "600"], "replicas": 0}
    job = {"name": name, "image": "busybox:local", "resolve_image": False, "command": ["true"], "schedule": "@yearly"}
    in_shop = f"?namespace={name}"
    yield [
        ("POST", "/deploy", {**app, "namespace": name}),
        ("POST", "/scale", {"name": name, "replicas": 0}),
        ("POST", "/restart", {"name": name}),
        ("POST", "/deployments", {"app_name": name, "environment": {"A": "b"}}),
        ("DELETE", f"/apps/{name}", None),
    ]
    yield [("POST", "/deploy", app), ("POST", "/deploy?update=true", app), ("DELETE", f"/apps/{name}", None)]
    stack = {"compose": {"services": {"web": {"image": "busybox:local", "pull_policy": "never", "scale": 0}}}}
    yield [("PUT", f"/stacks/{name}", stack), ("GET", f"/stacks/{name}", None), ("DELETE", f"/stacks/{name}", None)]
    source = {"name": f"{name}/{name}", "repository_url": "https://git.test/shop", "stack_config": {}}
    for end in (f"/stacks/{name}/source", f"/stacks/{name}"):
        yield [("POST", "/cicd/pipelines", source), ("GET", f"/stacks/{name}", None), ("DELETE", end, None)]
    yield [
        ("POST", "/volumes/create", {"name": name, "namespace": name}),
        ("POST", "/backup-schedules", {"name": name, "volume": name, "schedule": "@yearly", "target": _TARGET}),
        ("DELETE", f"/backup-schedules/{name}{in_shop}", None),
        ("POST", "/volumes/delete", {"name": name}),
    ]
    yield [
        ("POST", "/roles", {"name": name, "permissions": []}),
        ("POST", "/users", {"username": name, "password": _PASSWORD, "role": name}),
        ("POST", "/groups", {"name": name, "members": [name]}),
        ("DELETE", f"/groups/{name}", None),
        ("DELETE", f"/users/{name}", None),
        ("DELETE", f"/roles/{name}", None),
    ]
    yield [
        ("POST", "/security/secrets/create", {"name": name, "value": "token"}),
        ("POST", "/alert-receivers", {"name": name, "webhook": {"url": "http://127.0.0.1:9", "secret": name}}),
        ("DELETE", f"/alert-receivers/{name}", None),
        ("DELETE", f"/security/secrets/{name}", None),
    ]
    provider = {"issuer": f"https://{name}.test", "client_id": name, "dashboard_url": "https://hive.test"}
    yield [
        ("POST", "/groups", {"name": name}),
        ("POST", "/login-providers", {"name": name, **provider, "mappings": [{"provider_group": "a", "group": name}]}),
        ("GET", f"/login-providers/{name}", None),
        ("PUT", f"/login-providers/{name}", provider),
        ("DELETE", f"/login-providers/{name}", None),
        ("DELETE", f"/groups/{name}", None),
    ]
    yield [
        ("POST", "/priority-classes", {"name": name, "value": 0}),
        ("POST", "/deploy", {**app, "priority_class": name}),
        ("DELETE", f"/apps/{name}", None),
        ("DELETE", f"/priority-classes/{name}", None),
    ]
    bundle = self_signed(f"{name}.test")
    for path, body in (
        ("/jobs", job),
        ("/services", {"name": name, "ports": [{"port": 80}], "endpoints": [{"ip_address": "10.1.0.1"}]}),
        ("/config-files", {"name": name, "content": "text"}),
        ("/certificates", {"name": name, "certificate": bundle.chain, "key": bundle.key}),
        ("/cicd/pipelines", {"name": name, "repository_url": "https://127.0.0.1:9/web"}),
        ("/security/network-policies", {"name": name, "selector": {"labels": {"app": name}}, "ingress_rules": [{}]}),
        ("/security/policies", {"id": name, "namespaces": [name], "enforce": False}),
        ("/silences", {"name": name, "subject": name, "until": "2099-01-01"}),
        ("/tenants", {"id": name, "name": name, "namespaces": [f"{name}-own"]}),
    ):
        yield [("POST", path, body), ("GET", f"{path}/{name}", None), ("DELETE", f"{path}/{name}", None)]
        read = {"operations": [{"method": "GET", "path": f"{path}/{name}"}]}
        yield [("POST", path, body), ("POST", "/batch", read), ("DELETE", f"{path}/{name}", None)]


def send_pairs(clients: Sequence[httpx2.Client], count: int) -> tuple[int, list[str]]:
    """Send chains, each request to another node than the one before, until at least `count` have depended on a write.

    Return that number, and a line for each request that was refused. The rest of that round is not sent, because
    its names are still taken.
    """
    pairs, wrong = 0, []
    # Each ordered pair of three nodes occurs.
    nodes = itertools.cycle(clients[number % len(clients)] for number in (0, 1, 2, 0, 2, 1))
    names = (f"pair-{number}" for number in itertools.count())
    while pairs < count:
        for chain in _list_chains(next(names)):
            for before, (method, path, body) in zip([None, *chain], chain, strict=False):
                response = next(nodes).request(method, f"/api{path}", json=body)
                pairs += before is not None and before[0] != "GET" and before[1] != "/batch"
                if not response.is_success or '"success":false' in response.text:
                    wrong.append(f"{method} {path}: {response.text}")
                    break
            else:
                continue
            break
    return pairs, wrong
