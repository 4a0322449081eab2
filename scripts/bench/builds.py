"""Compares the edit-to-deploy loop of the Django project with `docker compose up --build --wait`, which uses buildx.

Each side has a lab host of its own, with default settings. They take turns, so that other load affects both alike. The
disk figure counts the engine's and the daemon's directories, without the application's volumes. Needs root, and the
programs of `scripts/test --soak`.
"""

import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, redirect_stdout
from pathlib import Path
from statistics import median

import click

from scripts.bench.requirements import require_lab
from tests.applications.application import FAILURES
from tests.applications.guestbook import Guestbook
from tests.applications.platforms import Compose, Hivemind, Platform, open_platform
from tests.applications.visitor import WAIT_S
from tests.support import buildx, traefik
from tests.support.built_once import share_builds
from tests.support.waiting import wait_until

_PROGRAMS = {
    "HIVEMIND_TEST_COMPOSE": ".venv-compose/bin/docker-compose",
    "HIVEMIND_TEST_POSTGRES18": ".venv-postgres18/bin/postgres",
    buildx.VARIABLE: ".venv-buildx/bin/docker-buildx",
    traefik.VARIABLE: ".venv-traefik/bin/traefik",
}
_MOST_TIME, _MOST_DISK = 1.25, 2.0


class WaitingCompose(Compose):
    def _up(self, name: str) -> None:
        self._run(name, "up", "--build", "--wait", "--quiet-pull")


def time_edit(platform: Platform, application: Guestbook, number: int) -> tuple[float, float]:
    """Return the seconds until the edit is served, and until the command has ended."""
    views = platform.folder / application.name / "book/views.py"
    views.write_text(re.sub(r'\{("edit": \d+, )?"token"', f'{{"edit": {number}, "token"', views.read_text()))
    began_s = time.perf_counter()

    def deploy() -> float:
        platform.update(application)
        return time.perf_counter() - began_s

    def is_served() -> bool:
        if command.done():
            command.result()
        return bool(application.visit_home().json().get("edit") == number)

    with ThreadPoolExecutor(1) as pool:
        command = pool.submit(deploy)
        wait_until(is_served, WAIT_S, f"edit {number}", poll_s=0.2, errors=FAILURES)
        return time.perf_counter() - began_s, command.result()


def measure_disk(platform: Platform) -> int:
    """Return the bytes that are allocated."""
    host = platform.lab.host(1)
    folders = [host.folder / "docker", host.folder / "containerd"]
    if isinstance(platform, Hivemind):
        folders.append(platform.cluster.node(1).data_dir)
    command = ["du", "--summarize", "--one-file-system", "--block-size=1", "--exclude=volumes", "--exclude=pool*"]
    # du fails for temporary files that vanish, and still prints the sums.
    lines = subprocess.run([*command, *folders], capture_output=True, text=True, check=False).stdout.splitlines()
    if len(lines) != len(folders):
        raise click.ClickException(f"du has not measured all of {folders}")
    return sum(int(line.split()[0]) for line in lines)


def compare(folder: Path, builds: int, show: Callable[[str], None]) -> bool:
    """Return whether both targets are met."""
    with ExitStack() as stack:
        stack.callback(share_builds())
        ours = stack.enter_context(open_platform(Hivemind, folder / "hivemind"))
        theirs = stack.enter_context(open_platform(WaitingCompose, folder / "compose"))
        sides: list[tuple[Platform, Guestbook]] = [(each, each.install(Guestbook)) for each in (ours, theirs)]
        before = [measure_disk(platform) for platform, _ in sides]
        rows = []
        for number in range(1, builds + 1):
            rows.append([seconds for side in sides for seconds in time_edit(*side, number)])
            show(
                "edit {}: served after {:.1f} s, done after {:.1f} s; compose {:.1f} s, {:.1f} s".format(
                    number, *rows[-1]
                )
            )
        grown, their_grown = (measure_disk(platform) - size for (platform, _), size in zip(sides, before, strict=True))
        served_s, done_s, their_served_s, their_done_s = map(median, zip(*rows, strict=True))
        show(f"served: {served_s:.1f} s, {served_s / their_done_s:.2f} times compose's command ({their_done_s:.1f} s)")
        show(f"  {served_s / their_served_s:.2f} times compose's time until served ({their_served_s:.1f} s)")
        show(f"  `stack deploy` ends after {done_s:.1f} s, including its watch of the new version")
        show(f"disk after {builds} builds: {grown / 1e6:+.2f} MB, compose {their_grown / 1e6:+.2f} MB")
        return served_s <= _MOST_TIME * their_done_s and grown <= _MOST_DISK * their_grown


@click.command()
@click.option("--builds", type=click.IntRange(1), default=20, show_default=True, help="Number of edits.")
def main(builds: int) -> None:
    require_lab()
    for variable, path in _PROGRAMS.items():
        if not Path(os.environ.setdefault(variable, str(Path(__file__).parents[2] / path))).exists():
            raise click.ClickException(f"{os.environ[variable]} is missing; `scripts/test --soak` installs it")
    output = sys.stdout
    with tempfile.TemporaryDirectory(prefix="hivemind-bench-") as folder, redirect_stdout(sys.stderr):
        os.environ.update(buildx.install_plugin(Path(folder)))
        is_met = compare(Path(folder), builds, lambda line: click.echo(line, output))
    if not is_met:
        raise click.ClickException(
            f"expected at most {_MOST_TIME} times compose's time and {_MOST_DISK} times its disk"
        )


if __name__ == "__main__":
    main()
