"""Compares the API's writes per second at HEAD and at an earlier commit, at the leader and at a follower.

Both run as three daemons at the same time, and get their load in alternating rounds, so that other load affects both
alike. Each client scales an app of its own to zero replicas, which commits one entry and starts no container.
"""

import asyncio
import json
import tempfile
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from urllib.parse import urlsplit

import click

from scripts.bench import http_load
from tests.support.cluster import Cluster
from tests.support.leaders import followers, leader, wait_all_voting
from tests.support.released import released_program


def prepare(cluster: Cluster, clients: int, seconds: float) -> dict[str, http_load.Load]:
    """Create the apps, and return the load for each place."""
    wait_all_voting(cluster)
    apps = [{"name": f"web-{number}", "replicas": 0} for number in range(clients)]
    with cluster.client(1) as client:
        for app in apps:
            client.post("/api/deploy", json=app | {"image": "busybox:local", "resolve_image": False}).raise_for_status()
        login = {"username": "admin", "password": cluster.admin_password}
        token = client.post("/api/auth/login", json=login).json()["data"]["token"]
    urls = {"the leader": urlsplit(leader(cluster).url), "a follower": urlsplit(followers(cluster)[0].url)}
    return {
        place: http_load.Load(
            host=url.hostname or "",
            port=url.port or 80,
            method="POST",
            path="/api/scale",
            clients=clients,
            seconds=seconds,
            headers={"Authorization": f"Bearer {token}"},
            bodies=[json.dumps(app) for app in apps],
            warm_up_s=0.2,
        )
        for place, url in urls.items()
    }


def measure(load: http_load.Load) -> float:
    """Return the writes per second."""
    measured = asyncio.run(http_load.run(load))
    if measured.failed:
        raise click.ClickException(f"{measured.failed} of {measured.requests} writes failed")
    return measured.per_s


@click.command()
@click.option("--before", default="2ae143df", show_default=True, help="The commit to compare with.")
@click.option("--clients", default=16, show_default=True)
@click.option("--rounds", default=12, show_default=True)
@click.option("--seconds", default=1.0, show_default=True, help="The length of a round.")
def main(before: str, clients: int, rounds: int, seconds: float) -> None:
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        loads = []
        for number, commit in enumerate(("HEAD", before)):
            program = released_program(Path(folder, f"program-{number}"), commit)
            cluster = stack.enter_context(Cluster(data_dir=Path(folder, str(number)), program=program))
            loads.append(prepare(cluster, clients, seconds))
        for place in loads[0]:
            rates = [[measure(each[place]) for each in loads] for _ in range(rounds)]
            now, earlier = map(median, zip(*rates, strict=True))
            ratios = [new / old for new, old in rates]
            click.echo(
                f"at {place}: {now:.0f} writes/s, {before} {earlier:.0f};"
                f" median ratio {median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
            )


if __name__ == "__main__":
    main()
