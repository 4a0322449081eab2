"""Small requests that stand for gigabytes. As a program, it sends them under a memory cap, and prints the responses."""

import json
import re
import resource
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import structlog
import trio

from tests.api.conftest import Client, World
from tests.hivemind.test_document_limits import COMPOSE, LONG, MANIFESTS, YAML, make_deployment_manifest

CAP_BYTES = 200 << 20
"""Above the idle process, with the stacks of its threads."""
Request = tuple[str, str, dict[str, Any]]
WEB = "services: {web: {image: i}}\n"
HUGE = LONG * 10
MANY = range(5000)
SECRET = "$(HIVEMIND_SECRET_BIG)"


def install(files: dict[str, str], **values: str) -> Request:
    body = {"template_files": files, "dry_run": True, "domain": "a.test", "values": values}
    return "POST", "/catalog/install", body


def dokploy(toml: str, file: str = WEB, **values: str) -> Request:
    return install({"big/template.toml": toml, "big/docker-compose.yml": file}, **values)


def coolify(header: str = "", **service: Any) -> Request:
    return install({"big.yaml": f"{header}\nservices: {json.dumps({'web': {'image': 'i', **service}})}"})


def env(lines: Iterable[str]) -> str:
    return f"[config]\nenv = {json.dumps(list(lines))}\n"


def stack(service: dict[str, Any], *, name: str = "web", count: int = 1, **more: Any) -> Request:
    services = {f"{name}{i}": {"image": "i", **service} for i in range(count)}
    return "PUT", "/stacks/s", {"compose": {"services": services, **more}}


def router(middlewares: dict[str, str], *, uses: int = 1, rule: str = "Host(`a.test`)") -> Request:
    labels = {f"traefik.http.middlewares.{name}": value for name, value in middlewares.items()}
    labels["traefik.http.routers.r.rule"] = rule
    return stack({"labels": labels | {"traefik.enable": "true", "traefik.http.routers.r.middlewares": "m," * uses}})


def manifests(*objects: dict[str, Any]) -> Request:
    return "POST", "/manifests", {"objects": objects}


def service(name: str, ports: Iterable[int]) -> dict[str, Any]:
    spec = {"selector": {"a": "b"}, "ports": [{"port": port} for port in ports]}
    return {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec}


def list_templates() -> Iterator[tuple[str, Request]]:
    tenfold = ["A0=xxxxxxxxxx", *(f"A{i + 1}=" + f"${{A{i}}}" * 10 for i in range(6))]
    yield "env of env", dokploy(env([*tenfold, *(f"B{i}=x${{A6}}" for i in MANY)]))
    declared = f"[variables]\na = '{HUGE}'\nclaims = '{json.dumps({'a': HUGE})}'\n"
    yield "variables", dokploy(declared + env(f"B{i}=x${{a}}" for i in MANY))
    for helper in ("password:4096", "hash:4096", "base64:4096", "jwt:4096", "jwt:key:claims"):
        yield helper, dokploy(declared + env(["A=" + f"${{{helper}}}" * 60_000]))
    yield "names of generated values", dokploy(env([f"{HUGE}=" + "${username}" * 5000]))
    yield (
        "secrets in a token",
        dokploy("[variables]\np = '${base64:4096}'\nk = '" + "${p}" * 100_000 + "'\n" + env(["A=${jwt:k}"])),
    )
    yield "dotted key", dokploy("a." * 30_000 + "a = 1")
    yield "dotted keys", dokploy("".join(f"k{i}{'.a' * 90} = 1\n" for i in range(15_000)))
    route = "[[config.domains]]\nserviceName = 'web'\nhost = 'w.example.com'\n"
    yield "moved hosts", dokploy(env(["A=" + "w.example.com " * 5000]) + route, w_domain=HUGE)
    yield "indentation", dokploy("", WEB + "x-a: " + "{a: " * 95 + json.dumps("a\n" * 120_000) + "}" * 95)
    uses = [f"$SERVICE_URL_WEB_{i}" for i in MANY]
    yield "URLs", coolify(environment={"SERVICE_URL_WEB": f"/{HUGE}"}, command=uses)
    yield "default port", coolify(f"# port: {HUGE}", environment=[f"SERVICE_URL_W{i}" for i in MANY])
    yield "passwords", coolify(command=" ".join(f"$SERVICE_BASE64_128_{i}" for i in MANY))
    files = [{"source": f"./d/{i}", "target": f"/{i}", "content": ""} for i in range(100)]
    yield "files in folders", coolify(volumes=[*files, *[f"./d:/{HUGE}"] * 15])
    logins = {f"ADMIN_{i}_PASSWORD": "$SERVICE_PASSWORD_A" * 50 for i in range(100)}
    method, path, body = coolify(environment=logins)
    yield "logins", (method, path, body | {"values": {"SERVICE_PASSWORD_A": LONG * 5}})


def list_projects() -> Iterator[tuple[str, Request]]:
    yield "exposed ranges", stack({"expose": ["1-65535"] * 500})
    yield "warnings", stack({f"k{i}": 1 for i in MANY}, name=HUGE)
    mounts = [{"type": "volume", "source": "v", "target": f"/{i}"} for i in MANY]
    yield "external names", stack({"volumes": mounts}, volumes={"v": {"external": True, "name": HUGE}})
    networks = {"n": {"external": True, "name": HUGE * 10}}
    yield "network names", stack({"networks": {"n": {}}}, count=300, networks=networks)
    method, path, body = stack({"volumes_from": ["base"]}, count=300)
    body["compose"]["services"]["base"] = {"image": "i", "volumes": [mounts[0] | {"target": f"/{HUGE * 10}"}]}
    yield "volumes_from", (method, path, body)
    yield "secrets in commands", stack({"command": [SECRET] * 50_000})
    yield "secrets in files", stack({}, configs={f"c{i}": {"content": SECRET * 500} for i in range(100)})
    yield "middleware chains", router({"m.chain.middlewares": "m," * 10})
    yield "repeated middlewares", router({"m.stripprefix.prefixes": "/ab," * 5000}, uses=5000)
    yield "alternatives in a rule", router({}, uses=0, rule=" && ".join(["Host(`a.test`, `a.test`)"] * 40))
    yield "brackets in a rule", router({}, uses=0, rule="(" * 5000)
    nested = f"[{HUGE}]\n" + "".join(f"k{i} = 1\n" for i in MANY)
    proxy = {"image": "traefik:3", "configs": [{"source": "c", "target": "/etc/traefik/traefik.toml"}]}
    yield "options of Traefik", stack(proxy, configs={"c": {"content": nested}})
    for name, body in COMPOSE.items():
        yield name, ("POST", "/stacks/s/compose", body())


def list_manifests() -> Iterator[tuple[str, Request]]:
    backend = {"service": {"name": "web", "port": {"number": 80}}}
    rule = {"host": "a.test", "http": {"paths": [{"path": f"/{i}", "backend": backend} for i in MANY]}}
    aliases = {"nginx.ingress.kubernetes.io/server-alias": ",".join(f"h{i}.test" for i in MANY)}
    ingress = {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "Ingress",
        "metadata": {"name": "i", "annotations": aliases},
    }
    yield (
        "aliases of an Ingress",
        manifests(make_deployment_manifest(), service("web", [80]), ingress | {"spec": {"rules": [rule]}}),
    )
    yield "name of a Service", manifests(make_deployment_manifest(), service(HUGE, MANY[1:]))
    yield "warnings", manifests(ingress | {"metadata": {"name": HUGE}, "spec": {"rules": [{}] * 5000}})
    for name, objects in MANIFESTS.items():
        yield name, manifests(*objects)


def list_yaml() -> Iterator[tuple[str, Request]]:
    for name, text in YAML.items():
        yield f"{name} in compose", ("POST", "/stacks/s/compose", {"file": text})
        yield f"{name} in Dokploy", dokploy("", text)
        yield f"{name} in Coolify", install({"big.yaml": text})


def list_requests() -> Iterator[tuple[str, Request]]:
    for group in (list_templates, list_projects, list_manifests, list_yaml):
        yield from ((f"{group.__name__.removeprefix('list_')}: {name}", request) for name, request in group())


def cap_memory() -> None:
    cap = int(Path("/proc/self/statm").read_text().split()[5]) * resource.getpagesize() + CAP_BYTES
    resource.setrlimit(resource.RLIMIT_DATA, (cap, cap))


async def main(only: str = "") -> None:
    structlog.configure(
        logger_factory=structlog.PrintLoggerFactory(sys.stderr),
        processors=[structlog.processors.format_exc_info, structlog.processors.JSONRenderer()],
    )
    world = World()
    await world.found()
    admin = Client(world, await world.login())
    variables = {"name": "s/hivemind.variables", "value": f"BIG={LONG}"}
    assert (await admin.send("POST", "/security/secrets/create", variables))[0] == 201
    cap_memory()
    for name, request in list_requests():
        if re.search(only, name):
            status, result = await admin.send(*request)
            print(json.dumps([name, status, result.get("message", "")[-200:]]), flush=True)


if __name__ == "__main__":
    trio.run(main, *sys.argv[1:])
