"""Creates rows in every table of a running cluster, through its API."""

import base64
import json
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import httpx2

from tests.hivemind.cloud.servers import Server, served
from tests.hivemind.cloud.test_hetzner import Servers
from tests.stored.stack_history import StackHistory
from tests.support.archives import pack_texts
from tests.support.authenticator_app import compute_code
from tests.support.certificates import self_signed
from tests.support.cluster import Cluster
from tests.support.debian_images import ADVISORIES, VULNERABLE, debian_layer
from tests.support.pebble import pebble
from tests.support.registry import Registry, digest_of
from tests.support.templates import replace_public_sources
from tests.support.trivy_db import write_trivy_db
from tests.support.waiting import wait_until

PORTS = [{"container_port": 80, "host_port": 18080, "protocol": "tcp"}]
WEB = {
    "name": "web-server",
    "image": "hivemind/whoami",
    "service": "web.local",
    "replicas": 2,
    "env": {"ENV_VAR1": "value1", "GREETING": "Grüße 😀"},
    "volumes": [{"name": "data-volume", "mount_path": "/data"}],
    "resources": {"cpu": 0.01, "memory": "16M", "cpu_limit": 1.0, "memory_limit": "512M"},
    "ports": PORTS,
    "health_check": {"http": {"path": "/", "port": 80}, "interval": "30s", "retries": 3},
    "priority_class": "high-priority",
    "update_strategy": {"type": "rolling-update", "max_unavailable": 1},
}
SHOP = {
    "name": "shop",
    "namespace": "shop",
    "image": "hivemind/whoami",
    "keep_lost": True,
    "volumes": [{"name": "shop-data", "mount_path": "/d", "read_only": True}],
    "autoscale": {"min": 1, "max": 3, "cpu_target": 60},
    "tolerations": [{"key": "gpu", "operator": "Exists"}],
}
REPORT = {
    "name": "report",
    "image": "hivemind/whoami",
    "command": ["/bin/sh", "-c", "echo done"],
    "schedule": "0 3 * * *",
    "time_zone": "Europe/Berlin",
    "timeout": "1h",
}
POLICY = {
    "name": "web-to-db",
    "selector": {"labels": {"app": "web"}},
    "ingress_rules": [
        {"ports": [{"protocol": "TCP", "port_min": 80, "port_max": 80}], "from": [{"ip_block": "10.244.2.0/24"}]}
    ],
}
REQUESTS: tuple[tuple[str, str, dict[str, Any]], ...] = (
    ("POST", "/volumes/create", {"name": "data-volume", "labels": {"of": "web"}}),
    ("POST", "/volumes/create", {"name": "shop-data", "namespace": "shop"}),
    ("POST", "/priority-classes", {"name": "gold", "value": 7000}),
    ("POST", "/deploy", WEB),
    ("POST", "/deploy", SHOP),
    ("PUT", "/apps/web-server", {**WEB, "env": {"ENV_VAR1": "value2", "GREETING": "Grüße 😀"}}),
    ("POST", "/jobs", REPORT),
    ("POST", "/jobs/report/trigger", {}),
    ("POST", "/users", {"username": "olga", "password": "a long password", "role": "operator"}),
    (
        "POST",
        "/roles",
        {"name": "shopkeeper", "permissions": [{"verb": "*", "resource": "*", "scope": "namespace/shop"}]},
    ),
    ("POST", "/groups", {"name": "staff", "roles": ["shopkeeper"], "members": ["olga"]}),
    ("POST", "/security/network-policies", POLICY),
    ("POST", "/services", {"name": "outside", "endpoints": [{"ip_address": "127.0.0.1", "port": 9}]}),
    (
        "POST",
        "/backup-schedules",
        {
            "name": "nightly",
            "volume": "data-volume",
            "schedule": "0 3 * * *",
            "target": {"type": "directory", "path": "/srv/backups"},
        },
    ),
)
LAST = ("POST", "/deployments", {"app_name": "web-server", "replicas": 3, "strategy": {"type": "blue-green"}})
"""A deployment that is created but not executed."""
SECRET_VALUE = "the second password"
DATABASE = {
    "name": "database",
    "image": "hivemind/whoami",
    "secrets": [{"name": "password", "env": "PASSWORD"}],
    "configs": [{"name": "motd", "env": "MOTD"}],
}
MOVER = {
    "name": "mover",
    "image": "none.invalid/none",
    "pull_policy": "never",
    "replicas": 2,
    "command": ["sleep", "100000"],
}
COMPOSE = """
services:
  blog: {image: hivemind/whoami, restart: always, volumes: ["posts:/posts"], environment: {TITLE: Grüße}}
volumes:
  posts:
"""
MANIFEST = {
    "apiVersion": "apps/v1",
    "kind": "Deployment",
    "metadata": {"name": "wiki"},
    "spec": {
        "selector": {"matchLabels": {"app": "wiki"}},
        "template": {
            "metadata": {"labels": {"app": "wiki"}},
            "spec": {"containers": [{"name": "wiki", "image": "hivemind/whoami"}]},
        },
    },
}
CHART = {
    "notes/Chart.yaml": "apiVersion: v2\nname: notes\nversion: 1.0.0\n",
    "notes/templates/map.yaml": "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: notes}\n"
    "data: {a: {{ .Values.a }}}\n",
}
TENANT = {"id": "acme", "name": "Acme", "namespaces": ["acme"], "resource_quotas": {"max_containers": 5}}
OF_LEVEL_3: tuple[tuple[str, str, dict[str, Any]], ...] = (
    ("POST", "/security/secrets/create", {"name": "password", "value": "the first password"}),
    ("PUT", "/security/secrets/password", {"value": SECRET_VALUE}),
    ("POST", "/config-files", {"name": "motd", "content": "Hello"}),
    ("PUT", "/config-files/motd", {"content": "Grüße 😀"}),
    ("POST", "/deploy", DATABASE),
    ("POST", "/manifests", {"objects": [MANIFEST], "namespace": "wiki"}),
    ("POST", "/tenants", TENANT),
    ("POST", "/tenants/acme/members", {"username": "ann", "password": "another long password"}),
    ("POST", "/auth/api-keys", {"name": "ci", "role": "operator"}),
    ("POST", "/cluster/join-tokens", {"expires_in": "24h", "uses": 3, "description": "new rack"}),
    ("POST", "/security/policies", {"id": "strict", "namespaces": ["acme"]}),
    ("POST", "/silences", {"name": "disks", "subject": "node-9", "until": "2099-01-01T00:00:00Z"}),
    ("POST", "/overlay/ranges", {"range": "10.97.0.0/16"}),
    ("PUT", "/config/scheduler.cpu_overcommit_ratio", {"value": 3.0}),
    ("PUT", "/config/overlay.direct", {"value": False}),
    (
        "POST",
        "/backup-schedules",
        {
            "name": "encrypted",
            "volume": "data-volume",
            "schedule": "0 4 1 1 *",
            "target": {"type": "directory", "path": "/srv/backups"},
            "passphrase": "a long passphrase",
        },
    ),
)
PAUSED = {
    "name": "paused",
    "image": "hivemind/whoami",
    "volumes": [{"name": "notes", "mount_path": "/notes"}],
    "anonymous_volumes": ["/cache"],
}
PROVIDER = {
    "name": "company",
    "issuer": "https://login.invalid",
    "client_id": "hivemind",
    "dashboard_url": "https://hive.invalid",
    "mappings": [{"provider_group": "ops", "group": "staff"}],
}
OF_LEVEL_4: tuple[tuple[str, str, dict[str, Any]], ...] = (
    ("POST", "/deploy", PAUSED),
    ("POST", "/volumes/create", {"name": "ledger", "copies": 2, "failover": "manual"}),
    ("POST", "/login-providers", PROVIDER),
)
TEMPLATE = """# slogan: A guest book.
services:
  book: {image: hivemind/whoami, environment: ["DATABASE_URL=postgres://book:$SERVICE_PASSWORD_DB@db/book"]}
"""
POSTGRES = {
    "name": "postgres",
    "image": "hivemind/whoami",
    "replicas": 0,
    "database": "postgres",
    "without_copy": "wait",
}
"""It has no replica, because the tests that open the stored data have no PostgreSQL."""
STATUS_PAGE = {
    "name": "status",
    "image": "hivemind/whoami",
    "ports": [{"container_port": 80}],
    "routes": [{"domain": "own.example.com", "compress": True, "hsts": "24h", "probe": "/health"}],
}
OF_LEVEL_5: tuple[tuple[str, str, dict[str, Any]], ...] = (
    ("POST", "/deploy", POSTGRES),
    ("POST", "/deploy", STATUS_PAGE),
    ("PATCH", "/domains/own.example.com", {"page": "<h1>Back soon</h1>"}),
    ("POST", "/catalog/install", {"template": "team/book"}),
    ("PUT", "/jobs/report/owner", {"owner": "olga"}),
    ("POST", "/volumes/create", {"name": "photos"}),
)
NEIGHBOUR = {"name": "neighbour", "image": "hivemind/whoami", "replicas": 0, "networks": ["backend"]}
OF_LEVEL_9: tuple[tuple[str, str, dict[str, Any] | None], ...] = (
    # The second name on a shared network is claimed.
    *(("POST", "/deploy", {**NEIGHBOUR, "namespace": each}) for each in ("north", "south")),
    # The deletion of a name that another namespace also has is recorded.
    *(("POST", "/volumes/create", {"name": "twin", "namespace": each}) for each in ("north", "south")),
    ("DELETE", "/volumes/twin?namespace=south", None),
)
_OCI = "application/vnd.oci.image"


def data_of(answer: httpx2.Response) -> Any:
    assert answer.status_code < 300, f"{answer.request.method} {answer.request.url}: {answer.text}"
    return answer.json()["data"]


class SampleResources:
    """Fills a cluster of two nodes, of which the first remains.

    The second node has Docker, for scans and pipelines. `servers` ends the servers that this class starts.
    """

    def __init__(self, cluster: Cluster, client: httpx2.Client, servers: ExitStack, scratch: Path) -> None:
        self._cluster = cluster
        self._client = client
        self._servers = servers
        self._scratch = scratch
        self._address = cluster.node(1).address

    def create(self) -> None:
        replace_public_sources(self._cluster, "team", {"book.yaml": TEMPLATE})
        self._fail_a_move()
        self._scan_image()
        self._run_pipeline()
        self._remove_second_node()
        self._ask("POST", "/cluster/rotate-ca", {})
        StackHistory(self._cluster, self._scratch).create()
        for method, path, body in (*REQUESTS, *OF_LEVEL_3):
            self._ask(method, path, body)
        self._deploy_stack(COMPOSE)
        self._install_chart()
        self._use_tokens()
        self._obtain_certificates()
        self._push_image()
        self._use_cloud()
        self._use_level_4()
        self._use_level_5()
        self._use_level_9()
        self._wait(lambda: not self._is_busy(), "the end of the updates and of the run")
        self._wait(lambda: self._ask("GET", "/stacks/blog")["last_deploy"]["status"] == "succeeded", "the deploy")
        self._ask(*LAST)

    def _ask(self, method: str, path: str, body: Any = None, **more: Any) -> Any:
        return data_of(self._client.request(method, f"/api{path}", json=body, **more))

    def _wait(self, condition: Callable[[], object], what: str) -> None:
        wait_until(condition, 240, what, poll_s=0.5)

    def _is_busy(self) -> bool:
        deployments = self._ask("GET", "/deployments")["deployments"]
        runs = self._ask("GET", "/jobs/report/runs")["runs"]
        return any(each["completed_at"] is None for each in deployments) or not all(r["finished_at"] for r in runs)

    def _fail_a_move(self) -> None:
        """Only a failed move stays in its table. This one fails, since the second node lacks the image."""
        second = self._cluster.node(2)
        self._ask("POST", f"/nodes/{second.name}/maintenance", {"enable": True})
        self._ask("POST", "/deploy", MOVER)
        self._wait(lambda: self._ask("GET", "/apps/mover")["running_replicas"] == 2, "both replicas")
        self._ask("PUT", "/config/scheduler.rebalance_settle_s", {"value": 0})
        self._ask("POST", f"/nodes/{second.name}/maintenance", {"enable": False})

        def replicas() -> int:
            return len(self._ask("GET", "/apps/mover")["containers"])

        self._wait(lambda: replicas() == 3, "the move has begun")
        self._ask("PUT", "/config/scheduler.rebalance", {"value": False})
        self._wait(lambda: replicas() == 2, "the move has failed")

    def _remove_second_node(self) -> None:
        second = self._cluster.node(2)
        second.kill9()
        self._wait(lambda: second.name not in self._cluster.ready_nodes(1), "the second node is lost")
        self._ask("DELETE", f"/nodes/{second.name}?force=true")

    def _deploy_stack(self, file: str, stack: str = "blog") -> None:
        source = {"file": file}
        read = self._ask("POST", f"/stacks/{stack}/compose", source)
        self._ask("PUT", f"/stacks/{stack}", {"compose": read["compose"], "source": source})

    def _install_chart(self) -> None:
        chart = {"chart": "notes", "archive": base64.b64encode(pack_texts(CHART)).decode()}
        self._ask("POST", "/helm/releases", {**chart, "name": "notes", "values": {"a": "one"}})

    def _use_tokens(self) -> None:
        login = self._ask("POST", "/auth/login", {"username": "olga", "password": "a long password"})
        self._ask("POST", "/auth/logout", auth=None, headers={"Authorization": f"Bearer {login['token']}"})
        self._ask("POST", "/priority-classes", {"name": "silver", "value": 10}, headers={"Idempotency-Key": "silver"})

    def _obtain_certificates(self) -> None:
        """One is uploaded, one is from the cluster's CA, and one from an ACME server."""
        bundle = self_signed("own.example.com")
        self._ask("POST", "/certificates", {"name": "own", "certificate": bundle.chain, "key": bundle.key})
        front = {"name": "front", "image": "hivemind/whoami", "ports": [{"container_port": 80}]}
        acme = self._servers.enter_context(pebble(self._scratch / "pebble"))
        acme.lead("shop.example.com", [self._address])
        self._ask("POST", "/config-files", {"name": "acme-ca", "content": acme.ca})
        self._ask("PUT", "/config/domains.acme_ca", {"value": "acme-ca"})
        self._ask("PUT", "/config/domains.acme_directory", {"value": acme.directory})
        self._ask("POST", "/deploy", {**front, "name": "store", "routes": [{"domain": "shop.example.com"}]})
        self._wait(lambda: self._count_certificates() == 2, "the certificate from the ACME server")
        self._ask("PUT", "/config/domains.acme_directory", {"value": "cluster"})
        self._ask("POST", "/deploy", {**front, "routes": [{"domain": "shop.internal"}]})
        self._wait(lambda: self._count_certificates() == 3, "the certificate from the cluster's CA")

    def _count_certificates(self) -> int:
        return sum(bool(each["issuer"]) for each in self._ask("GET", "/certificates")["certificates"])

    def _push_image(self) -> None:
        config = json.dumps({"architecture": "amd64", "os": "linux", "rootfs": {"type": "layers", "diff_ids": []}})
        digest = digest_of(config.encode())
        self._client.post(f"/v2/shop/web/blobs/uploads/?digest={digest}", content=config).raise_for_status()
        manifest = {
            "schemaVersion": 2,
            "mediaType": f"{_OCI}.manifest.v1+json",
            "config": {"mediaType": f"{_OCI}.config.v1+json", "digest": digest, "size": len(config)},
            "layers": [],
        }
        headers = {"Content-Type": f"{_OCI}.manifest.v1+json"}
        self._client.put("/v2/shop/web/manifests/1", content=json.dumps(manifest), headers=headers).raise_for_status()

    def _scan_image(self) -> None:
        write_trivy_db(self._cluster.node(2).data_dir / "trivy", ADVISORIES)
        with Registry() as registry:
            registry.push(VULNERABLE, layer=debian_layer(VULNERABLE))
            self._ask("POST", "/security/scan", {"image": f"{registry.host}/{VULNERABLE}"})

    def _run_pipeline(self) -> None:
        """The run fails, which raises an alert for the receiver. The notice about the run is refused, so it stays."""
        receiver = Server(
            {"POST /alerts": lambda request, match: {}, "POST /runs": lambda request, match: httpx2.Response(503)}
        )
        url = self._servers.enter_context(served(receiver, self._address))
        self._ask("POST", "/alert-receivers", {"name": "ops", "webhook": {"url": f"{url}/alerts"}})
        pipeline = {
            "name": "site",
            "repository_url": f"{url.replace('http:', 'https:')}/site.git",
            "webhook_url": f"{url}/runs",
        }
        self._ask("POST", "/cicd/pipelines", pipeline)
        self._ask("POST", "/cicd/pipelines/site/trigger")
        self._wait(lambda: any(name == "POST /alerts" for name, _ in receiver.asked), "an alert at the receiver")

    def _use_level_4(self) -> None:
        for method, path, body in OF_LEVEL_4:
            self._ask(method, path, body)
        login = ("ann", "another long password")
        made = self._ask("POST", "/auth/totp", {"password": login[1]}, auth=login)
        self._ask("POST", "/auth/totp/confirm", {"code": compute_code(made["otpauth_url"], time.time())}, auth=login)
        self._wait(lambda: self._ask("GET", "/apps/paused")["running_replicas"], "the replica that is stopped next")
        self._ask("POST", "/apps/paused/stop")
        self._wait(lambda: not self._ask("GET", "/apps/paused")["containers"], "the end of that replica")

    def _use_level_5(self) -> None:
        for method, path, body in OF_LEVEL_5:
            self._ask(method, path, body)
        # Only a second deploy leaves a checkpoint, and only a second restore keeps data for an undo.
        self._deploy_stack(COMPOSE.replace("Grüße", "Grüße 😀"))
        for text in ("first", "second"):
            self._ask("PUT", "/volumes/photos/restore", content=pack_texts({"file": text}))
        self._verify_incremental_backup()
        self._add_chat_receivers()
        self._wait(lambda: self._ask("GET", "/domains/own.example.com")["answering_nodes"], "the report of the domain")

    def _use_level_9(self) -> None:
        for method, path, body in OF_LEVEL_9:
            self._ask(method, path, body)
        self._pause_host_path_writer()
        self._delete_tenant_with_history()

    def _pause_host_path_writer(self) -> None:
        """Give a host path a home, and pause the service that writes to it. Its stack also discards a path."""
        (path := self._scratch / "inbox").mkdir()
        sorter = {"image": "hivemind/whoami", "restart": "always", "volumes": [f"{path}:/inbox"]}
        self._deploy_stack(json.dumps({"services": {"sorter": sorter}}), "mail")
        self._wait(lambda: self._ask("GET", "/stacks/mail")["last_deploy"]["status"] == "succeeded", "the deploy")
        self._ask("POST", "/apps/sorter/stop?namespace=mail")
        self._wait(lambda: not self._ask("GET", "/apps/sorter?namespace=mail")["containers"], "the end of the writer")
        self._ask("PATCH", "/stacks/mail/settings", {"build": {"discard_paths": ["/app/cache"]}})

    def _delete_tenant_with_history(self) -> None:
        """Leave the deployment of a deleted tenant's app as a retained row."""
        app = {"name": "till", "namespace": "former", "image": "hivemind/whoami", "replicas": 1}
        self._ask("POST", "/tenants", {"id": "former", "name": "Former", "namespaces": ["former"]})
        self._ask("POST", "/deploy", app)
        self._ask("PUT", "/apps/till?namespace=former", {**app, "env": {"VERSION": "2"}})
        self._wait(lambda: not self._is_busy(), "the end of the tenant's update")
        done = self._cluster.cli(1, "tenant", "delete", "former", "--cascade", "--yes")
        assert done.returncode == 0, done.stderr

    def _verify_incremental_backup(self) -> None:
        target, path = {"type": "directory", "path": str(self._scratch)}, "/backup-schedules/verified"
        schedule = {"name": "verified", "volume": "photos", "schedule": "0 4 1 7 *", "target": target}
        self._ask("POST", "/backup-schedules", {**schedule, "incremental": True, "verify_schedule": "0 5 1 7 *"})
        self._ask("POST", f"{path}/run")
        self._wait(lambda: self._ask("GET", path)["status"] == "succeeded", "the backup")
        self._ask("POST", f"{path}/verify")
        self._wait(lambda: self._ask("GET", path)["verification"] == "succeeded", "its verification")

    def _add_chat_receivers(self) -> None:
        url = self._servers.enter_context(served(Server({"(GET|POST) /.*": lambda request, match: {}}), self._address))
        for name, value in {"chat-url": f"{url}/hook", "bot-token": "123:token"}.items():
            self._ask("POST", "/security/secrets/create", {"name": name, "value": value})
        targets = {
            "discord": {"secret": "chat-url"},
            "telegram": {"secret": "bot-token", "chat_id": -100, "url": url},
            "ntfy": {"topic": "alerts", "url": url},
            "heartbeat": {"secret": "chat-url", "interval": "1h"},
        }
        for kind, target in targets.items():
            self._ask("POST", "/alert-receivers", {"name": kind, kind: target})

    def _use_cloud(self) -> None:
        url = self._servers.enter_context(served(Servers(), self._address))
        self._ask("POST", "/security/secrets/create", {"name": "hetzner-token", "value": "token"})
        provider = {"name": "hetzner", "provider_type": "hetzner", "region": "fsn1", "secret": "hetzner-token"}
        self._ask("POST", "/cloud/providers", {**provider, "endpoint": url})
        kind = {"provider": "hetzner", "instance_type": "cx11"}
        self._ask("POST", "/cloud/instances", {"name": "spare", "join": False, **kind})
        self._ask("POST", "/cloud/pools", {"name": "workers", "min": 1, "max": 3, **kind})
        self._wait(lambda: self._ask("GET", "/cloud/pools/workers")["message"], "the report of the pool")
