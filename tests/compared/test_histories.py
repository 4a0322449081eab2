"""Generated lives of projects run under the real docker compose and under Hivemind, and are alike after each step."""

import os
import re
import subprocess
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import pytest

from runtime import labels
from tests.compared.histories import REGISTRY_PORT, History, Step
from tests.e2e.lab_cluster import LabCluster
from tests.e2e.test_base_images import enter_network
from tests.lab.lab import Lab
from tests.support.registry import Registry
from tests.support.waiting import WaitTimeout, wait_until

FIRST, _, END = os.environ.get("HIVEMIND_HISTORIES", "0:300").partition(":")
pytestmark = [pytest.mark.lab, pytest.mark.haproxy, pytest.mark.soak, pytest.mark.timeout(3 * 3600)]
OBSERVE = """
docker ps --format "{{.ID}} =$1=" | grep "=$3[=/]" | cut -d' ' -f1 |
xargs -r docker inspect -f "{{.State.Pid}}" | while read pid; do
  root=/proc/$pid/root
  words=$(tr '\\0' '\\n' < /proc/$pid/environ | grep -E '^(SERVICE|RELEASE|WORD)=' | sort | tr '\\n' ' ')
  [ -d $root/data ] && { grep -qsx "$2" $root/data/steps || echo "$2" >> $root/data/steps; }
  conf=$(cat $root/app.conf 2>&1 | sed 's/.*: //')
  echo "$words conf=$conf steps=$(cat $root/data/steps 2>/dev/null | tr '\\n' ,)"
done | sort
"""
"""Prints a line for each container whose label $1 names the project $3, and adds the step $2 to its volume."""
ANNOUNCEMENTS = {
    "a mounted file is missing": ("conf=.* steps", "get a directory without its files"),
    "a changed service looks its tag up": ("RELEASE=[ab][0-9]", "is a new image, which all services with this tag get"),
    "a new `name:` takes effect at once": ("steps=.*", "is the new, empty volume"),
    "a new stack looks its tags up": ("RELEASE=[ab][0-9]", "gets the newest image of its tag"),
}
"""By the kind of difference: the part of the observations that may differ, and what the deploy says about it."""


def _find_announcement(step: Step, theirs: list[str], ours: list[str], said: str) -> str | None:
    """Return the kinds of difference that the deploy has announced, if the observations differ in nothing else."""
    found = {kind: part for kind, (part, words) in ANNOUNCEMENTS.items() if words in said}
    # A renamed key must keep its data, whatever the deploy says.
    found = {kind: part for kind, part in found.items() if part != "steps=.*" or step.edit == "rename volume"}
    rest = [sorted(re.sub("|".join(found.values()), "", line) for line in lines) for lines in (theirs, ours)]
    return " and ".join(found) if found and rest[0] == rest[1] else None


class Side:
    def __init__(self, host, folder: Path) -> None:
        self.host, self._folder = host, folder

    def take(self, history: History, step: Step) -> tuple[bool, str]:
        """Return whether the commands have succeeded, and what they have printed."""
        folder = self._folder / history.name
        folder.mkdir(exist_ok=True)
        for path in folder.iterdir():
            if path.is_file() and path.name not in step.files:
                path.unlink()
        for name, text in step.files.items():
            (folder / name).write_text(text)
        results = [self.run(history, words) for words in step.commands]
        return not any(each.returncode for each in results), "".join(each.stdout + each.stderr for each in results)

    def run(self, history: History, words: list[str]) -> subprocess.CompletedProcess[str]:
        return self._run(["-f", str(self._folder / history.name / "compose.yaml"), *words])

    def observe(self, history: History, number: int) -> list[str]:
        lines = self.host.exec(
            "sh", "-c", OBSERVE, "sh", f'{{{{.Label "{self.LABEL}"}}}}', str(number), history.name, check=False
        ).splitlines()
        return [*lines, *(f"port {i}: {self.fetch(port)}" for i, port in enumerate(history.ports))]

    def fetch(self, port: int, domain: str = "any") -> str:
        url = f"http://{self.host.address}:{port}/"
        return self.host.exec("curl", "-sfm3", "--noproxy", "*", "-H", f"Host: {domain}", url, check=False).strip()


class ComposeSide(Side):
    LABEL = "com.docker.compose.project"

    def _run(self, words):
        argv = self.host.argv(
            ["env", "DOCKER_HOST=unix:///run/docker.sock", os.environ["HIVEMIND_TEST_COMPOSE"], *words]
        )
        done = subprocess.run(argv, capture_output=True, text=True, timeout=600)
        if "port is already allocated" in done.stderr:
            # It replaces its containers in any order, so a port that moves may still be held. People then run it again.
            done = subprocess.run(argv, capture_output=True, text=True, timeout=600)
        return done


class HivemindSide(Side):
    LABEL = labels.APP

    def __init__(self, cluster: LabCluster, folder: Path) -> None:
        super().__init__(cluster.node(1).host, folder)
        self._cluster = cluster

    def _run(self, words):
        return self._cluster.cli(1, "compose", *words, timeout_s=600)


def run_history(compose: Side, hivemind: Side, registries: list[Registry], seed: int) -> tuple[str, str]:
    """Return how a history has ended, and the story of a difference that nothing has announced."""
    history, story = History(seed), ""
    with ExitStack() as stack:
        for side in (compose, hivemind):
            stack.callback(side.run, history, ["--profile", "ops", "down", "--volumes", "--remove-orphans"])
        for number, step in enumerate(history.list_steps()):
            for registry in registries:
                for tag in step.pushed:
                    registry.push(f"{history.name}:{tag}", RELEASE=f"{tag}{number}", PROJECT=history.name)
            (works, _), (succeeds, said) = (side.take(history, step) for side in (compose, hivemind))
            story += f"\n{number}. {step.edit}: {'; '.join(map(' '.join, step.commands))}"
            if not works:
                return "docker compose has failed", ""
            theirs, ours = compose.observe(history, number), []

            def is_same(theirs=theirs, ours=ours, number=number):
                """Old containers end after the command."""
                theirs[:], ours[:] = (side.observe(history, number) for side in (compose, hivemind))
                return ours == theirs

            with suppress(WaitTimeout):
                wait_until(is_same, 20, poll_s=2)
            if ours != theirs or not succeeds:
                kind = _find_announcement(step, theirs, ours, said) if succeeds else None
                seen = "\n".join(
                    [story, "docker compose:", *theirs, "Hivemind:", *ours, said, step.files["compose.yaml"]]
                )
                return (f"announced: {kind}", "") if kind else ("different", f"seed {seed}:{seen}")
            if "--profile" in step.commands[-1] and step.domain_of:
                ask = partial(hivemind.fetch, 80, history.domain)
                wait_until(lambda ask=ask, step=step: ask() == step.domain_of, 30, f"the domain of seed {seed}:{story}")
    return "same", ""


def test_histories_end_as_under_docker_compose_or_the_deploy_says_how_they_differ(tmp_path_factory, figure):
    make_folder, endings, faults = tmp_path_factory.mktemp, Counter(), []
    with ExitStack() as stack, ThreadPoolExecutor(6) as pool:
        one, other, registries = stack.enter_context(Lab(1)), stack.enter_context(Lab(1)), []
        for lab in (one, other):
            with enter_network(lab.host(1)):
                registries.append(stack.enter_context(Registry(port=REGISTRY_PORT)))
        cluster = stack.enter_context(LabCluster(other, data_dir=make_folder("cluster")))
        sides = ComposeSide(one.host(1), make_folder("compose")), HivemindSide(cluster, make_folder("hivemind"))
        for ending, fault in pool.map(partial(run_history, *sides, registries), range(int(FIRST), int(END))):
            endings[ending] += 1
            faults += [fault] if fault else []
            print(fault or ending, flush=True)
    figure(f"histories: {dict(endings)}")
    assert endings["same"] > endings.total() / 2
    assert not faults, f"{len(faults)} histories differ, as this one: {faults[0]}"
