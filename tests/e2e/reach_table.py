"""Who reaches whom: connections between all containers of a cluster, by address, by virtual address and by name."""

from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from tests.e2e.lab_cluster import NOT_YET, LabCluster
from tests.support.waiting import wait_until

_PROBE_SCRIPT = r"printf 'GET /hostname HTTP/1.0\r\n\r\n' | nc -w 2 $1 80 | grep -q '200 OK' && echo $1"


def containers_by_app(cluster: LabCluster) -> dict[str, dict[str, Any]]:
    """One container of each app, by `app_key`."""
    found = cluster.get(1, "/containers", limit=1000, consistent="true")["containers"]
    return {app_key(each): each for each in found}


def app_key(row: Mapping[str, Any]) -> str:
    """``shop/web``, or ``web`` in `default`."""
    name = str(row.get("app") or row["name"])
    return name if row["namespace"] == "default" else f"{row['namespace']}/{name}"


def execute(cluster: LabCluster, container: Mapping[str, Any], script: str) -> str:
    host = cluster.node(cluster.number_of(container["node_id"])).host
    return str(host.docker("exec", container["engine_id"], "sh", "-c", script, check=False))


def wait_for_table(cluster: LabCluster, reached: Mapping[str, set[str]]) -> None:
    """Waits until the container of each app reaches exactly the servers in `reached`, in every way."""
    containers = containers_by_app(cluster)
    assert containers.keys() == reached.keys()
    services = {app_key(each): each for each in cluster.get(1, "/services", limit=1000)["services"]}
    servers = sorted(set().union(*reached.values()))

    def row(client: str) -> dict[str, set[str]]:
        """The servers that answer, by the way in which the client addresses them."""
        ways = {
            "address": {containers[server]["ip_address"]: server for server in servers},
            "virtual address": {services[server]["virtual_ip"]: server for server in servers},
            "name": {".".join(reversed(server.split("/"))): server for server in servers},
        }
        names = [name for way in ways.values() for name in way]
        script = f"set -- {' '.join(names)}; while [ $# -gt 0 ]; do ({_PROBE_SCRIPT}) & shift; done; wait"
        answered = set(execute(cluster, containers[client], script).split())
        return {way: {server for name, server in names.items() if name in answered} for way, names in ways.items()}

    wanted = {client: dict.fromkeys(("address", "virtual address", "name"), reached[client]) for client in containers}
    last: dict[str, Any] = {}

    def right() -> bool:
        with ThreadPoolExecutor(len(containers)) as pool:
            last.update(zip(containers, pool.map(row, containers), strict=True))
        return last == wanted

    try:
        wait_until(right, 90, "the table", errors=NOT_YET)
    except AssertionError:
        assert last == wanted
