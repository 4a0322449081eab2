"""Runs a sequence of edits on a new cluster, and follows the next steps of each refusal.

Besides the edits of `projects`, a sequence has these steps:

| step | meaning |
| --- | --- |
| `deploy PROJECT MACHINE [CHOICE]` | deploys from `server`, `laptop`, a fresh `clone` or `git` |
| `rm PROJECT` | `stack rm`, which keeps the volumes |
| `join` | adds nodes 2 and 3 |
| `lose NODE` | cuts a node's power. It returns during the next deploy. |

CHOICE selects among the alternatives of a refusal: a number, or a word of the command, such as `bind`.
"""

import re
import shlex
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import chdir, contextmanager
from dataclasses import dataclass, field
from pathlib import Path, PurePosixPath
from typing import Any

import msgspec
import pytest
import trio

from hivemind.client.errors import ApiError
from tests.sim.cluster.edits.generation import Step, Steps
from tests.sim.cluster.edits.machines import REPOSITORY_PATH, Machines, read_rows, write_row
from tests.sim.cluster.edits.model import DeployedMount, Model, Stack, Views, Violation, pair_by_container_path
from tests.sim.cluster.edits.projects import Mount, Move, Project, Workspace
from tests.support.leaders import wait_all_voting
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.simulated.faults import Faults
from tests.support.simulated.git_runs import MemoryRepository, simulate_runs
from tests.support.simulated.programs import Process
from tests.support.waiting import wait_until

_OPTIONS = ("--label", "hivemind.trusts=*")
_MAX_ATTEMPTS = 10
"""Each source of a deploy may need a decision of its own."""
_OTHER_DEPLOY = re.compile(r"first deploy stack (\S+) again")
_GRANT = re.compile(r"`hivemind (owner set pipeline [^`]+ --node-power)`")
"""The command that lets a git stack mount folders of a node."""
_TO_HOST_PATH = re.compile(r"Move the live files to (/\S+),")
_OUTAGE_S = 20
_TIMEOUT_S = 45

NextStep = dict[str, Any]


@dataclass
class Result:
    """`followed` has the kind of each next step that the user has followed. `lines` has the commands' output."""

    violation: Violation | None = None
    followed: list[str] = field(default_factory=list)
    lines: list[str] = field(default_factory=list)
    cpu_s: float = 0.0


class DataOnSeveralNodes(Exception):
    """A deploy has failed because it needs data of several nodes, which ends the sequence."""


def run_steps(steps: Steps) -> Result:
    """Run until the first violation."""
    began_s = time.process_time()
    with open_site(nodes=3 if ("join",) in steps else 1) as site:
        try:
            site.perform(steps)
        except Violation as violation:
            site.result.violation = violation
        except DataOnSeveralNodes:
            site.result.followed.append("nothing: the data is on several nodes")
    site.result.cpu_s = time.process_time() - began_s
    return site.result


@contextmanager
def open_site(*, nodes: int = 1) -> Iterator[Site]:
    """Start the server. The other nodes start with the step `join`."""
    with tempfile.TemporaryDirectory(prefix="edits-") as folder, pytest.MonkeyPatch.context() as patch:
        cluster = SimulatedCluster(nodes=nodes, seed=1, options=_OPTIONS, data_dir=Path(folder) / "cluster")
        site = Site(cluster, Machines(Path(folder), patch), patch)
        try:
            cluster.open()
            cluster.found()
            yield site
        finally:
            cluster.stop()


class Site:
    """A cluster and its user. Methods raise Violation."""

    def __init__(self, cluster: SimulatedCluster, machines: Machines, patch: pytest.MonkeyPatch) -> None:
        self.cluster, self.machines = cluster, machines
        self.workspace, self.model, self.result = Workspace(), Model(), Result()
        self._patch = patch
        self._repository = MemoryRepository()
        self._next_steps: list[NextStep] = []
        self._lost: int | None = None
        self._has_joined = False
        simulate_runs(patch, self._repository, _build_nothing)
        # The simulated engine runs the program that the command names.
        patch.setattr("consensus.model.process_engine_support._runs_program_from_image", lambda _: False)
        create_error = ApiError.__init__

        def note_next_steps(error: ApiError, *arguments: Any, **options: Any) -> None:
            create_error(error, *arguments, **options)
            self._next_steps = msgspec.to_builtins(getattr(error, "next_steps", None)) or self._next_steps

        patch.setattr(ApiError, "__init__", note_next_steps)

    def perform(self, steps: Steps) -> None:
        for step in steps:
            self.result.lines.append(f"# {' '.join(step)}")
            self._take(step)

    def _take(self, step: Step) -> None:
        match step:
            case "deploy", key, machine, *choice:
                if (project := self.workspace.projects[key]).services:
                    with self._lose_node():
                        self._deploy(project, machine, "".join(choice) or "0")
                    self._write_and_check(self.model.get_stack(project))
            case "rm", key:
                if (stack := self.model.stacks.get(self.workspace.projects[key].stack)) and self._find_processes(stack):
                    self._require("stack", "rm", stack.name)
                    wait_until(lambda: not self._find_processes(stack), _TIMEOUT_S, "the end of the containers")
                    stack.uses = []
            case ("join",):
                if not self._has_joined:
                    self.cluster.join_others()
                    wait_all_voting(self.cluster)
                    self._has_joined = True
            case "lose", number:
                self._lost = int(number) if self._has_joined else None
            case _:
                if (change := self.workspace.edit(step)) is not None:
                    self.machines.change(change)
                if isinstance(change, Move):
                    self.model.move(change)

    @contextmanager
    def _lose_node(self) -> Iterator[None]:
        if (number := self._lost) is None:
            yield
            return
        loop, has_returned = self.cluster.loop, trio.Event()
        running = {name for name, stack in self.model.stacks.items() if stack.uses}
        self.model.lose_node(number)
        power_cut = loop.call(Faults(self.cluster).power_off, number)

        async def return_later() -> None:
            await trio.sleep(_OUTAGE_S)
            power_cut.heal()
            has_returned.set()

        loop.call(loop.start_detached, return_later)
        time.sleep(_OUTAGE_S / 2)
        yield
        self._lost = None
        loop.run(has_returned.wait)
        for name in running:
            self._wait_for_services(self.model.stacks[name])

    def _deploy(self, project: Project, machine: str, choice: str) -> None:
        refusals: list[list[NextStep]] = []
        options: list[str] = []
        for _ in range(_MAX_ATTEMPTS):
            stack = self.model.get_stack(project)
            folder, uses = self.machines.check_out(project, machine)
            before, self._next_steps = self._take_snapshot(), []
            with chdir(folder):
                self._patch.setenv("PWD", str(folder))
                done = self.run("stack", "deploy", *self._make_arguments(project, machine, folder), *options)
                if done.returncode == 0:
                    break
                steps = self._next_steps
                if not steps and (grant := _GRANT.search(done.stdout + done.stderr)):
                    self._require(*shlex.split(grant[1]))
                    continue
                if not steps and "--overwrite" in done.stderr.rpartition("Error: ")[2] and machine != "git":
                    options += (f"--overwrite={path}" for path in re.findall(r"--overwrite ([./][^ `]*)", done.stderr))
                    continue
                if not steps and self._lost and "does not respond" in done.stderr:
                    time.sleep(_OUTAGE_S)
                    continue
                self._check_refusal(stack, uses, done.stdout + done.stderr, before)
                if steps in refusals:
                    raise Violation("advice-works", f"the deploy is still refused: {done.stderr}")
                refusals.append(steps)
                possible = [each for each in steps if self._can_follow(each, project, uses)]
                if self._has_joined and any(_TO_HOST_PATH.match(each["text"]) for each in steps):
                    possible = possible[-1:]  # Only reads are redirected to the disks of the other nodes.
                for step in _choose_alternative(possible, choice):
                    self._follow(step, project, uses)
        else:
            raise Violation("advice-works", f"the deploy is still refused after {_MAX_ATTEMPTS} attempts")
        stack.uses, earlier = uses, stack.uses
        self._wait_for_services(stack)
        views, stack.uses = self._read_views(stack), earlier
        self.model.accept_deploy(stack, uses, views)

    def _make_arguments(self, project: Project, machine: str, folder: Path) -> list[str]:
        if machine != "git":
            return [*filter(None, [project.name]), "--prune", "--timeout", str(_TIMEOUT_S)]
        self.push(folder)
        return [project.stack, "--repository", f"https://git.example/{project.key}", "--path", REPOSITORY_PATH]

    def _check_refusal(self, stack: Stack, uses: list[DeployedMount], output: str, before: dict[str, object]) -> None:
        if not self._next_steps:
            nodes = self.model.list_nodes(stack, uses) | {each.node for each in self._find_processes(stack).values()}
            if len(nodes) > 1 and "no node fits" in output:
                raise DataOnSeveralNodes
            raise Violation("deploy-works", f"the deploy has failed without next steps: {output}")
        after = self._take_snapshot()
        if changed := {
            key: (before.get(key), after.get(key)) for key in before | after if before.get(key) != after.get(key)
        }:
            raise Violation("refusal-changes-nothing", f"{changed}: {output}")
        if not self.model.may_refuse(stack, uses):
            raise Violation("needless-refusal", output)
        for step in self._next_steps:
            if step["command"] and shlex.join(step["command"]) not in output:
                raise Violation("advice-works", f"the output lacks `{shlex.join(step['command'])}`: {output}")

    def _can_follow(self, step: NextStep, project: Project, uses: list[DeployedMount]) -> bool:
        """Return whether the user can take a step. They neither merge projects nor move folders back."""
        if step["command"] or step["service"]:
            return True
        if other := _OTHER_DEPLOY.search(step["text"]):
            return any(each.stack == other[1] and each is not project for each in self.workspace.projects.values())
        return step["text"].startswith(("Restore the mount", "Keep the")) and any(self._list_old_mounts(project, uses))

    def _list_old_mounts(self, project: Project, uses: list[DeployedMount]) -> Iterator[tuple[DeployedMount, Mount]]:
        """Yield the deployed mounts that an edit has replaced, with what restores them in the compose file."""
        for old, new in pair_by_container_path(self.model.get_stack(project).uses, uses):
            if old.spelled != new.spelled and old.spelled == project.format_source(old.source):
                yield old, Mount(old.source, old.is_read_only)

    def _follow(self, step: NextStep, project: Project, uses: list[DeployedMount]) -> None:
        stack, words = self.model.get_stack(project), step["command"] or ()
        if other := _OTHER_DEPLOY.search(step["text"]):
            self.result.followed.append("deploy of the other stack")
            self._deploy(
                next(each for each in self.workspace.projects.values() if each.stack == other[1]), "server", "0"
            )
            return
        self.result.followed.append(" ".join(words[:2]) or ("nested mount" if step["service"] else "old mount"))
        match words:
            case () if step["service"] is None:
                for use, mount in self._list_old_mounts(project, uses):
                    project.services[use.service][use.target] = mount
                return
            case ():
                self._add_nested_mounts(step, project, uses)
                return
            case ["stack", "deploy", name, *_]:
                project.name = name
                return
            case ["volume", "bind", _, source, *options] if "--create" not in options and not step["is_alternative"]:
                self.model.bind(stack, self._parse_source(project, uses, source), uses)
            case ["volume", "separate" | "bind", _, source, *_]:
                self.model.separate(stack, self._parse_source(project, uses, source))
            case ["volume", "share", *_] if found := _TO_HOST_PATH.match(step["text"]):
                self.model.move_to_host_path(stack, self.machines.to_server_path(found[1]))
            case ["volume", "share", _, "-n", owner]:
                if self.model.stacks[owner].project != project.key:
                    self.model.check_shared_stack(self.model.stacks[owner], uses)
                self.model.in_place |= {use.source for use in uses if use.spelled.startswith((".", "/"))}
        self._require(*words)
        for each in self.model.stacks.values():
            self._wait_for_services(each)

    def _parse_source(self, project: Project, uses: list[DeployedMount], text: str) -> PurePosixPath:
        if found := [use.source for use in uses if use.spelled == text]:
            return found[0]
        return self.machines.to_server_path(text) if text.startswith("/") else project.parse_source(text)

    def _add_nested_mounts(self, step: NextStep, project: Project, uses: list[DeployedMount]) -> None:
        texts = re.findall(r"`([./][^`:]*)(:/[^`]+)`", step["text"])
        if not texts or step["service"] not in project.services:
            raise Violation("advice-works", f"expected a service and a mount to add, got {step}")
        for source, rest in texts:
            text = project.format_source(self._parse_source(project, uses, source)) + rest
            self.result.lines.append(f"# advised: mount {project.key} {step['service']} {text}")
            self.workspace.edit(("mount", project.key, step["service"], text))

    def _write_and_check(self, deployed: Stack) -> None:
        for stack in self.model.stacks.values():
            processes = self._find_processes(stack)
            for use in stack.uses:
                mounted = self.machines.locate_mount(processes[use.service], use.target)
                if not use.is_read_only and mounted is not None:
                    write_row(mounted, self.model.write(stack, use, processes[use.service].node))
        for stack in self.model.stacks.values():
            self.model.check(stack, self._read_views(stack), {} if stack is deployed else None)

    def _read_views(self, stack: Stack) -> Views:
        processes, views = self._find_processes(stack), {}
        for use in stack.uses:
            mounted = self.machines.locate_mount(processes[use.service], use.target)
            if mounted is None and not use.is_read_only:
                raise Violation("current-data", f"{stack.name}/{use.service} has no mount at {use.target}")
            views[use.service, use.target] = set(read_rows(mounted)) if mounted else set()
        return views

    def _find_processes(self, stack: Stack) -> dict[str, Process]:
        """Return the running container of each service. A service that is being replaced has none."""
        found: dict[str, list[Process]] = {}
        for process in self.cluster.list_running():
            namespace, _, service = process.spec.labels.get("hivemind.app", "").partition("/")
            if namespace == stack.name and process.argv[0] == "sleep":
                found.setdefault(service, []).append(process)
        return {service: each[0] for service, each in found.items() if len(each) == 1}

    def _wait_for_services(self, stack: Stack) -> None:
        services = {use.service for use in stack.uses}
        for _ in range(_TIMEOUT_S * 2):
            if services <= self._find_processes(stack).keys():
                return
            time.sleep(0.5)
        raise Violation("deploy-works", f"not all services of {stack.name} run: {self.run('status').stdout}")

    def _take_snapshot(self) -> dict[str, object]:
        with self.cluster.client(1) as client:
            volumes = client.get("/api/volumes").raise_for_status().json()["data"]["volumes"]
        found: dict[str, object] = {
            f"volume {each['namespace']}/{each['name']}": (each["type"], each["node_id"], each.get("sources"))
            for each in volumes
        }
        for process in () if self._lost else self.cluster.list_running():
            found[f"container {process.spec.name}"] = [sorted(path.rglob("*")) for path in process.volumes.values()]
        return found

    def push(self, folder: Path) -> str:
        """Commit a project's folder to the repository, and return the commit's hash."""
        return self._repository.push(self.machines.list_committed_files(folder))

    def run(self, *words: str) -> subprocess.CompletedProcess[str]:
        done = self.cluster.cli(1, *words)
        self.result.lines.append(
            f"$ hivemind {shlex.join(words)}\n{done.stdout}{done.stderr}exit code {done.returncode}"
        )
        return done

    def _require(self, *words: str) -> None:
        if (done := self.run(*words)).returncode:
            raise Violation("advice-works", f"`hivemind {shlex.join(words)}` has failed: {done.stderr}")


async def _build_nothing(*_: str) -> None:
    await trio.lowlevel.checkpoint()


def _choose_alternative(steps: Sequence[NextStep], choice: str) -> list[NextStep]:
    alternatives: list[list[NextStep]] = []
    for step in steps:
        if step["is_alternative"] or not alternatives:
            alternatives.append([])
        alternatives[-1].append(step)
    if choice.isdigit():
        return alternatives[int(choice) % len(alternatives)]
    named = (each for each in alternatives if choice in (each[0]["command"] or ("nest",))[:2])
    return next(named, alternatives[0])
