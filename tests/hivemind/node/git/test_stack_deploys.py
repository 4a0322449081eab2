"""Tests how a node runs the stack deploy subprocess, using a script in its place."""

import os
from types import SimpleNamespace

import pytest
import trio

from hivemind.node.git import stack_deploys
from runtime.backoff import Backoff
from runtime.pipelines.deps import StepFailed
from runtime.pipelines.logs import RunLogs
from runtime.pipelines.progress import AttemptProgress
from tests.api.conftest import Client, World
from tests.api.test_run_credentials import begin_run


@pytest.fixture
async def run_deploy_script(tmp_path, monkeypatch):
    """Returns a function that runs a shell script as the process, and returns the log."""
    world = World()
    await world.found()
    run_id, _ = await begin_run(world, Client(world, await world.login()))
    run, (pipeline,) = world.fsm.state.pipeline_runs[run_id], world.fsm.state.pipelines.values()
    logs = RunLogs(tmp_path)
    progress = AttemptProgress(run, SimpleNamespace(logs=logs, report=world.propose))
    monkeypatch.setattr(stack_deploys, "Backoff", lambda **_: Backoff(first_s=0.001, last_s=0.001))

    async def is_superseded():
        raise AssertionError("nothing was pushed")

    async def run_script(script):
        monkeypatch.setattr(stack_deploys, "COMMAND", ("/bin/sh", "-c", script))
        deploys = stack_deploys.GitStackDeployer(world.fsm, world.deps.secret_values.open)
        await deploys.deploy(pipeline, run, tmp_path / "source", {}, progress, is_superseded)
        return (await logs.read(run_id, 0)).lines

    return run_script


async def test_the_process_inherits_no_daemon_environment_and_its_token_is_not_logged(run_deploy_script, monkeypatch):
    monkeypatch.setenv("OF_DAEMON", "set")
    assert await run_deploy_script("echo \"<$OF_DAEMON$HOME>\"; grep -ao 'hmr_[0-9a-f_]*'") == [
        "deploy: <>",
        "deploy: ***",
    ]


async def test_a_deploy_is_retried_while_the_cluster_does_not_respond(run_deploy_script):
    script = r"test -e tried && exit 0; : > tried; printf '\036no leader\n'; exit 75"
    assert await run_deploy_script(script) == ["deploy: no leader; trying again"]


@pytest.mark.parametrize(
    ("script", "message"),
    [
        (r"printf '\036no leader\n'; exit 75", "^deploy: no leader\n"),
        (r"printf 'detail\n\036bad file\n'; exit 1", "^deploy: bad file\n  detail$"),
        ("printf 'half a line'; kill -9 $$", "exited with code -9\n  half a line$"),
    ],
)
async def test_a_failure_has_its_reason(run_deploy_script, script, message):
    with pytest.raises(StepFailed, match=message):
        await run_deploy_script(script)


async def test_the_process_ends_with_its_run(run_deploy_script, tmp_path):
    os.mkfifo(tmp_path / "started")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(run_deploy_script, "echo $$ > ../started; exec sleep 600")
        pid = int(await trio.Path(tmp_path / "started").read_text())
        nursery.cancel_scope.cancel()
    with pytest.raises(ProcessLookupError):
        os.kill(pid, 0)
