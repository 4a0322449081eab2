"""Tests the OOM scores of the daemon and its children. A score below 0 needs a capability that tests may lack."""

import ast
import subprocess
import sys
from pathlib import Path

import pytest

from runtime import oom_scores
from runtime.engine.base import ContainerSpec
from runtime.engine.process.engine import ProcessEngine

ROOT = Path(__file__).parents[2]
STARTERS = {"run_process", "open_process", "subprocess.run", "subprocess.Popen", "subprocess.check_output"}
WITHOUT_DAEMON = ("hivemind/cli/", "hivemind/machine/", "hivemind/installation/", "hivemind/client/")
PROTECTED = {
    "hivemind/observability/systemd_notify.py": "systemctl",
    "runtime/addresses/keepalived.py": "keepalived holds the floating addresses",
    "hivemind/reboots/machine_rebooter.py": "the command that reboots a machine, which may be short of memory",
    "runtime/engine/process/engine.py": "the shim, which sets the score of its task",
    "runtime/engine/process/exec.py": "`_wrap_in_launcher` sets the score",
    "runtime/engine/system_reserve.py": "systemctl",
    "runtime/network/": "the helpers of the network, which carry traffic or configure the kernel",
    "hivemind/deploying/folder_origins.py": "runs in the CLI, or in a git deploy's process, which has its own score",
    "runtime/proxy/haproxy.py": "HAProxy carries traffic",
    "runtime/scanning/sandbox.py": "runs `true`",
    "runtime/trees.py": "rm",
    "runtime/volumes/archives/key_derivation.py": "the child sets its own score",
    "runtime/volumes/freezer.py": "the shell that thaws the containers must not be killed",
    "runtime/volumes/mirrors/btrfs_processes.py": "btrfs send and receive, which a machine in distress needs most",
    "runtime/volumes/pool/image_file.py": "mkfs and mount",
}
"""The sources whose child processes keep the daemon's score, and why."""


@pytest.mark.slow
def test_child_processes_do_not_inherit_the_oom_protection() -> None:
    """If this fails, start the program by `oom_scores.unprotected`, or add its file to `PROTECTED`."""
    inheriting = set()
    for package in ("api", "consensus", "hivemind", "membership", "runtime"):
        for path in (ROOT / package).rglob("*.py"):
            name, source = str(path.relative_to(ROOT)), path.read_text()
            if name.startswith(WITHOUT_DAEMON) or not any(starter in source for starter in STARTERS):
                continue
            for call in (node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Call)):
                if ast.unparse(call.func).endswith(tuple(STARTERS)) and "unprotected(" not in ast.unparse(call):
                    inheriting.add(next((start for start in PROTECTED if name.startswith(start)), name))
    assert inheriting == set(PROTECTED)


def test_a_helper_and_its_children_have_a_higher_score() -> None:
    command = oom_scores.unprotected(["sh", "-c", 'cat /proc/self/oom_score_adj; echo "$1"', "sh", "a  $b"])
    score, argument = subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()
    assert int(score) >= oom_scores.HELPER
    assert argument == "a  $b"


async def test_tasks_and_their_commands_are_killed_before_the_daemon(tmp_path: Path) -> None:
    engine, expected = ProcessEngine(tmp_path, address="127.0.0.1"), oom_scores.choose_task_process_oom_score()
    assert expected > oom_scores.read_score()
    engine_id = await engine.create(ContainerSpec(name="task", image="none", command=("sleep", "600")))
    await engine.start(engine_id)
    try:
        assert oom_scores.read_score((await engine.inspect(engine_id)).pid or 0) == expected
        for env in ({}, {"a.b": "c"}):
            score = await engine.exec(engine_id, ["cat", "/proc/self/oom_score_adj"], timeout_s=60, env=env)
            assert int(score.output) == expected
        assert (await engine.exec(engine_id, ["printenv", "a.b"], timeout_s=60, env={"a.b": "c"})).output == b"c\n"
    finally:
        await engine.remove(engine_id, force=True)


def test_a_missing_program_raises_as_without_the_shell(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        oom_scores.unprotected(["cat"], env={"PATH": str(tmp_path)})
    with pytest.raises(FileNotFoundError):
        oom_scores.unprotected(["./program"], cwd=str(tmp_path))
    (tmp_path / "program").touch()
    assert oom_scores.unprotected(["./program"], cwd=str(tmp_path))[-1] == "./program"


def test_a_process_lowers_its_score_as_far_as_it_may() -> None:
    program = [sys.executable, "-c", "from runtime import oom_scores; print(oom_scores.protect())"]
    done = subprocess.run(oom_scores.unprotected(program, score=700), capture_output=True, text=True, check=True)
    may_lower = subprocess.run(["sh", "-c", "echo -1 > /proc/self/oom_score_adj"], capture_output=True).returncode == 0
    assert int(done.stdout) == (oom_scores.DAEMON if may_lower else 0)


@pytest.mark.parametrize(("before", "after", "of_tasks"), [(0, -900, 0), (300, -900, 0), (-500, -500, 0)])
def test_oom_scores_are_set_with_the_capability(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, before: int, after: int, of_tasks: int
) -> None:
    monkeypatch.setattr(oom_scores, "_get_score_path", lambda pid: tmp_path / "score")
    (tmp_path / "score").write_text(f"{before}\n")
    assert (oom_scores.protect(), oom_scores.choose_task_process_oom_score()) == (after, of_tasks)
