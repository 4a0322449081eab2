"""What exists during the whole sweep: the bystander, the objects that requests name, and receivers and exports."""

import re
import threading
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any
from urllib.parse import quote

import httpx2

from api.stacks.catalog.public_sources import PUBLIC_SOURCES
from tests.support.openid_provider import CLIENT_ID, CLIENT_SECRET
from tests.support.waiting import wait_until
from tests.sweep.daemon import PATIENCE_S, Daemon
from tests.sweep.samples import SERVER, Samples
from tests.sweep.sealed_host import IMAGE
from tests.sweep.stand_ins import LOGIN, FakeServers, archive

_PORT = 10080
_DOMAIN = "bystander.test"
_HTPASSWD = "ann:$5$salt$" + "a" * 43
_NOT_DELETED = ("/nodes", "/config", "/cloud/instances")
_DELETION_ORDER = (
    "/helm/releases",
    "/stacks",
    "/cicd/pipelines",
    "/apps",
    "/jobs",
    "/backup-schedules",
    "/cloud/pools",
)
_FORCE = {"/stacks": "volumes=true", "/volumes": "force=true", "/tenants": "cascade=true&volumes=true"}


def served_app(name: str, port: int, domain: str) -> dict[str, Any]:
    """An app that gets requests by a published port and by a domain, once a probe has passed."""
    return {
        "name": name,
        "image": IMAGE,
        "resolve_image": False,
        "command": SERVER,
        "drain_timeout": "0s",
        "ports": [{"container_port": 80, "host_port": port}],
        "routes": [{"domain": domain, "tls": "off"}],
        "readiness_check": {"http": {"path": "/hostname"}, "interval": "1s", "timeout": "60s"},
    }


class Scene:
    """
    Attributes:
        document: the daemon's OpenAPI document.
        nouns: the paths of the lists whose items can be deleted.
    """

    def __init__(self, daemon: Daemon, stand_ins: FakeServers) -> None:
        self.daemon = daemon
        self.stand_ins = stand_ins
        self._count = 0
        self._standing: set[str] = set()
        self._settings: dict[str, Any] = {}
        self._visitor = httpx2.Client(timeout=30, verify=False, limits=httpx2.Limits(max_keepalive_connections=0))
        self.document: dict[str, Any] = {}
        self.nouns: list[str] = []

    def build(self) -> None:
        """Founds a cluster with the standing objects, and waits until the bystander answers."""
        self.daemon.found()
        make, http = self.daemon.data, self.stand_ins.http
        self.document = self.daemon.send("GET", "/openapi.json").json()
        self.nouns = _list_collection_paths(self.document["paths"])
        make("PUT", "/config/domains.acme_directory", {"value": "cluster"})
        make("POST", "/deploy", served_app("bystander/web", _PORT, _DOMAIN))
        for name, value in {"login": LOGIN, "token": "t0ken", "url": http, "htpasswd": _HTPASSWD}.items():
            make("POST", "/security/secrets/create", {"name": name, "value": value})
        make("POST", "/config-files", {"name": "login", "content": LOGIN})
        make("POST", "/volumes/create", {"name": "data", "node": "node-1"})
        make("PUT", "/volumes/data/restore", archive({"file": "text"}, compressed=True))
        make("POST", "/priority-classes", {"name": "low", "value": 0})
        make("POST", "/cloud/providers", self.provider("cloud"))
        for name in PUBLIC_SOURCES:
            make("DELETE", f"/catalog/sources/{name}")
        make("PUT", "/catalog/sources/team", {"url": self.stand_ins.git})
        make("POST", "/helm/repositories", {"name": "charts", "url": http})
        make("POST", "/security/secrets/create", {"name": "client", "value": CLIENT_SECRET})
        make("POST", "/login-providers", self.describe_login_provider("company", self.stand_ins.openid.url))
        make("POST", "/alert-receivers", {"name": "hook", "webhook": {"url": f"{http}/alerts"}})
        make(
            "POST", "/alert-receivers", {"name": "mail", **Samples(self.stand_ins).around("AlertReceiver", "email", {})}
        )
        make("POST", "/observability/logging/configure", {"endpoint": http})
        make("POST", "/observability/tracing/configure", {"endpoint": f"{http}/v1/traces"})
        # It fails, so that there always is an alert for new receivers.
        alarm = {"name": "alarm", "image": IMAGE, "resolve_image": False, "command": ["false"]}
        make("POST", "/deploy", {**alarm, "restart": {"policy": "no"}})
        self._settings = self._current_settings()
        self.wait_for_bystander()
        self._standing.clear()
        self.keep(self.objects())

    def describe_login_provider(self, name: str, issuer: str) -> dict[str, Any]:
        client = {"client_id": CLIENT_ID, "secret": "client", "dashboard_url": "https://hive.test"}
        return {"name": name, "issuer": issuer, **client, "mappings": [{"provider_group": "ops"}]}

    def provider(self, name: str) -> dict[str, Any]:
        account = {"provider_type": "hetzner", "region": "fsn1", "secret": "token"}
        return {"name": name, **account, "endpoint": self.stand_ins.cloud}

    def name(self) -> str:
        """A name that nothing has yet."""
        self._count += 1
        return f"odd{self._count}"

    def port(self) -> int:
        """A port of the node that no other object of this round has."""
        self._count += 1
        return 21000 + self._count % 5000

    def objects(self) -> list[str]:
        """The paths of all objects but the standing ones, in an order in which they can be deleted."""
        paths = []
        for noun in self.nouns:
            has_pages = any(each["name"] == "limit" for each in self.document["paths"][noun]["get"]["parameters"])
            data = self.daemon.data("GET", f"{noun}?limit=1000" if has_pages else noun)
            for item in next(value for value in data.values() if isinstance(value, list)):
                if item.get("fingerprint") and item.get("in_use"):
                    continue  # A cluster cannot be without a gossip key.
                key = next(item[name] for name in ("id", "name", "fingerprint", "address") if item.get(name))
                namespace = item.get("namespace") if self._takes_namespace(noun) else None
                paths.append(f"{noun}/{quote(key, safe='')}?{f'namespace={quote(namespace)}' if namespace else ''}")
        return [path for path in paths if path not in self._standing]

    def count_objects(self) -> Counter[str]:
        """Count `objects` by the paths of their lists, without certificates, which the leader orders later."""
        nouns = (path.partition("?")[0].rpartition("/")[0] for path in self.objects())
        return Counter(noun for noun in nouns if noun != "/certificates")

    def _takes_namespace(self, noun: str) -> bool:
        paths = self.document["paths"]
        deletion = next(
            each["delete"] for path, each in paths.items() if _get_collection_path(path) == noun and "delete" in each
        )
        return any(parameter["name"] == "namespace" for parameter in deletion["parameters"])

    def delete(self, path: str) -> httpx2.Response:
        """Deletes one of `objects`, with all that belongs to it."""
        return self.daemon.send("DELETE", f"{path}&{_FORCE.get(path.partition('?')[0].rpartition('/')[0], '')}")

    def keep(self, paths: Iterable[str]) -> None:
        """Counts these of `objects` as standing ones from now on."""
        self._standing.update(paths)

    def reset(self) -> None:
        """Takes back the changes of the cluster's settings and of the node."""
        for key, value in self._current_settings().items():
            if value != self._settings[key]:
                self.daemon.data("PUT", f"/config/{key}", {"value": self._settings[key]})
        self.daemon.data("PUT", "/nodes/node-1/labels", {"labels": {}, "taints": []})

    def _current_settings(self) -> dict[str, Any]:
        return {each["key"]: each["value"] for each in self.daemon.data("GET", "/config?limit=1000")["settings"]}

    def visit(self, port: int, domain: str) -> str:
        """Asks an app by its published port and by its domain. Returns what failed; "" if nothing did."""
        for way, number in (("published port", port), ("domain", 80)):
            try:
                url = f"http://{self.daemon.address}:{number}/hostname"
                self._visitor.get(url, headers={"Host": domain}).raise_for_status()
            except httpx2.HTTPError as error:
                return f"{way}: {error!r}"
        return ""

    def fetch_ticket(self, domain: str) -> str:
        """Waits until a route with a login redirects browsers, and returns the ticket."""

        def ask() -> str:
            headers, sni = {"Host": domain, "Accept": "text/html"}, {"sni_hostname": domain}
            answer = self._visitor.get(f"https://{self.daemon.address}/", headers=headers, extensions=sni)
            return answer.headers.get("location", "").partition("?ticket=")[2]

        return wait_until(ask, PATIENCE_S, f"the login of {domain}", poll_s=0.2, errors=(httpx2.TransportError,))

    def wait_for_bystander(self) -> None:
        wait_until(lambda: not self.visit(_PORT, _DOMAIN), PATIENCE_S, "answers of the bystander", poll_s=0.2)

    @contextmanager
    def bystander_watched(self, results: list[str]) -> Iterator[None]:
        """Asks the bystander all the time, and appends each result of `visit` to `results`."""
        done = threading.Event()

        def watch() -> None:
            while not done.wait(0.25):
                results.append(self.visit(_PORT, _DOMAIN))

        thread = threading.Thread(target=watch)
        thread.start()
        try:
            yield
        finally:
            done.set()
            thread.join()


def _get_collection_path(path: str) -> str:
    """``/apps`` for ``/apps/{app_name}``; "" for paths of another form."""
    match = re.fullmatch(r"([^{]+)/\{\w+\}", path)
    return match[1] if match else ""


def _list_collection_paths(paths: Mapping[str, Mapping[str, Any]]) -> list[str]:
    found = [_get_collection_path(path) for path, methods in paths.items() if "delete" in methods]
    listed = [noun for noun in found if "get" in paths.get(noun, {}) and noun not in _NOT_DELETED]
    return list(dict.fromkeys([*_DELETION_ORDER, *listed]))
