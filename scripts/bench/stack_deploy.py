"""Compares the time of `hivemind stack deploy` with that of an earlier commit.

Each version runs as three daemons with the process runtime and the default watch of 10 s, and deploys with its own
command line. They take turns, so that other load affects both alike.
"""

import json
import subprocess
import tempfile
import time
from collections import defaultdict
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path
from statistics import median

import click

from tests.support.cluster import Cluster, clean_environment
from tests.support.leaders import wait_all_voting
from tests.support.released import LAST_RELEASE, released_program

SCENES: Mapping[str, Mapping[str, int]] = {
    "first deploy": {"api": 1, "web": 1, "worker": 1},
    "no change": {"api": 1, "web": 1, "worker": 1},
    "update": {"api": 2, "web": 2, "worker": 2},
    "rename": {"api": 3, "front": 3, "worker": 3},
}
"""The version of each service, in the order of the deploys."""


def deploy(cluster: Cluster, stack: str, versions: Mapping[str, int]) -> float:
    """Return the seconds of one deploy."""
    common: dict[str, object] = {
        "image": "sleep:local",
        "pull_policy": "never",
        "command": ["sleep", "3600"],
        "restart": "always",
    }
    # The earlier version starts all successors first.
    common["deploy"] = {"update_config": {"order": "start-first"}}
    services = {name: {**common, "environment": {"VERSION": str(number)}} for name, number in versions.items()}
    file = cluster.data_dir / "compose.yaml"
    file.write_text(json.dumps({"services": services}))
    began_s = time.perf_counter()
    run(cluster, "stack", "deploy", stack, "--file", str(file))
    return time.perf_counter() - began_s


def run(cluster: Cluster, *arguments: str) -> None:
    environment = clean_environment() | cluster.login_variables(2)
    done = subprocess.run([*cluster.program, *arguments], env=environment, capture_output=True, text=True, check=False)
    if done.returncode:
        raise click.ClickException(done.stderr)


@click.command()
@click.option("--before", default=LAST_RELEASE, show_default=True, help="The commit to compare HEAD with.")
@click.option("--rounds", default=3, show_default=True)
def main(before: str, rounds: int) -> None:
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        clusters = []
        for name, commit in (("now", "HEAD"), ("before", before)):
            program = released_program(Path(folder, name), commit)
            options = ["--deploy-watch", "10s"]
            cluster = Cluster(data_dir=Path(folder, f"{name}-data"), program=program, options=options, executed=True)
            clusters.append(stack.enter_context(cluster))
            wait_all_voting(cluster)
        times = defaultdict(list)
        # The first round compiles the modules, and is not counted.
        for number in range(rounds + 1):
            for scene, versions in SCENES.items():
                times[scene].append([deploy(cluster, f"shop-{number}", versions) for cluster in clusters])
            for cluster in clusters:
                run(cluster, "stack", "rm", f"shop-{number}")
        for scene, pairs in times.items():
            now_s, before_s = (median(each) for each in zip(*pairs[1:], strict=True))
            click.echo(f"{scene}: {now_s:.1f} s against {before_s:.1f} s, {now_s / before_s:.2f} times")


if __name__ == "__main__":
    main()
