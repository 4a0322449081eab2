"""A cluster in which an admin and a tenant's operator share the namespace `shop`."""

from typing import Any

import yaml

from consensus.commands import AdvanceDeployment
from consensus.model.deployment import DeploymentAction
from tests.api.conftest import Client, World

Request = tuple[str, str, Any]
SECRETS = "/security/secrets"
BIND = {"binds": [{"host_path": "/etc", "mount_path": "/host"}]}
TOML = '[variables]\nword = "${password:24}"\n[config]\nenv = ["PASS=${word}", "TITLE=one"]\n'


class Team:
    async def start(self, world: World, namespaces: tuple[str, ...] = ("shop",)) -> Team:
        self.world, self.admin = world, Client(world, await world.login())
        await self.send(self.admin, ("POST", "/tenants", {"name": "team", "namespaces": namespaces}))
        member = {"username": "member", "password": "member-password", "role": "operator"}
        await self.send(self.admin, ("POST", "/tenants/team/members", member))
        self.member, self.operator = (
            Client(world, await world.login("member")),
            Client(world, await world.login("olga")),
        )
        return self

    async def send(self, client: Client, *requests: Request) -> Any:
        """Send requests that must succeed, complete their rollouts, and return the last response."""
        answer = None
        for request in requests:
            status, answer = await client.send(*request)
            assert status < 300, (request[:2], answer)
            await self.complete_rollouts()
        return answer

    async def complete_rollouts(self) -> None:
        for move in (DeploymentAction.PROMOTE, DeploymentAction.COMPLETE):
            state = self.world.fsm.state
            for key in [app.rollout for app in state.apps.values() if app.rollout]:
                await self.world.propose(AdvanceDeployment(key, state.deployments[key].version, move))

    async def refuse(self, client: Client, request: Request, status: int = 403) -> str:
        before = self.world.fsm.state
        got, error = await client.send(*request)
        assert got == status, error
        for table in ("apps", "jobs", "secrets", "config_files", "backup_schedules", "pipelines"):
            assert getattr(self.world.fsm.state, table) == getattr(before, table)
        return str(error["message"])

    async def edit_files(self, client: Client, old: str, new: str, *, only_source: bool = False) -> Request:
        """Return the request that changes the stack's compose file, as the dashboard sends it."""
        files = await client.get("/stacks/shop/file")
        assert old in files["file"]
        edited = files | {"file": files["file"].replace(old, new, 1)}
        read = await self.send(client, ("POST", "/stacks/shop/compose", files if only_source else edited))
        return "PUT", "/stacks/shop", {"compose": read["compose"], "source": edited}


def install(*, bind: bool = False, **values: str) -> Request:
    panel = {"image": "panel:1", "command": "sleep 100", "environment": ["PASSWORD=${PASS}", "TITLE=${TITLE}"]}
    services = {"panel": panel | ({"volumes": ["/srv:/host"]} if bind else {}), "other": {"image": "other:1"}}
    files = {"shop/docker-compose.yml": yaml.safe_dump({"services": services}), "shop/template.toml": TOML}
    return "POST", "/catalog/install", {"template_files": files, "name": "shop", "values": values}


def make_workload(kind: str = "Deployment", *, privileged: bool = False, hook: str = "", **more: Any) -> dict[str, Any]:
    container = {"name": "agent", "image": "agent:1", "securityContext": {"privileged": privileged}, **more}
    metadata = {"name": "agent", "annotations": {"helm.sh/hook": hook} if hook else {}}
    return {"kind": kind, "metadata": metadata, "spec": {"template": {"spec": {"containers": [container]}}}}


def install_chart(*objects: Any, chart: str = "https://charts.test/web.tgz", **values: Any) -> Request:
    body = {"name": "web", "namespace": "shop", "chart": chart, "values": {"objects": objects, **values}}
    return "POST", "/helm/releases", body


def upgrade_chart(*objects: Any, **more: Any) -> Request:
    body = {"chart": "https://charts.test/web.tgz", "values": {"objects": objects}, **more}
    return "PUT", "/helm/releases/web?namespace=shop", body


def apply_manifests(*objects: Any) -> Request:
    return "POST", "/manifests", {"namespace": "shop", "objects": objects}


def deploy(**spec: Any) -> Request:
    return "POST", "/deploy?update=true", {"name": "web", "namespace": "shop", "image": "web:1", **spec}


def create_secret(name: str, value: str = "word=chosen-by-member") -> Request:
    return "POST", f"{SECRETS}/create", {"name": name, "namespace": "shop", "value": value}


def update_secret(name: str, **change: Any) -> Request:
    return "PUT", f"{SECRETS}/{name}?namespace=shop", change or {"value": "word=changed-by-member"}


def create_file(name: str) -> Request:
    return "POST", "/config-files", {"name": name, "namespace": "shop", "content": "first"}


def update_file(name: str, **change: Any) -> Request:
    return "PUT", f"/config-files/{name}?namespace=shop", change or {"content": "second"}
