"""Kills a command in a container, which Docker's API can start but not kill.

A second command finds the processes of the first by an environment variable that they inherit, and kills them. This
works even if the engine is on another machine. The container needs `/bin/sh`, `cat` and `tr`.
"""

from __future__ import annotations

import anyio
import structlog

from runtime.engine.docker.exec import exit_code_after_eof, is_running
from runtime.engine.docker_api import DockerError
from runtime.engine.docker_api.containers import DockerContainer
from runtime.engine.docker_api.exec import Exec

log = structlog.get_logger()

MARK = "HIVEMIND_EXEC"
"""The environment variable that marks the processes of a command."""
KILL_TIMEOUT_S = 10.0
_RETRY_S = 0.1
_KILL = """
again=yes
while [ $again ]; do
  again=
  for place in /proc/[0-9]*; do
    case $(cat $place/environ 2>/dev/null | tr '\\000' '\\n') in *$0*) kill -9 ${place#/proc/} && again=yes;; esac
  done
done 2>/dev/null
"""
_KILL_CHILDREN = """
for round in 1 2 3 4; do
  found= parents= leaves=
  for place in /proc/[0-9]*; do
    case $(cat $place/environ 2>/dev/null | tr '\\000' '\\n') in *$0*) ;; *) continue;; esac
    found="$found ${place#/proc/}"
    while read -r key value; do [ "$key" = PPid: ] && parents="$parents $value "; done <$place/status
  done
  for pid in $found; do case $parents in *" $pid "*) ;; *) leaves="$leaves $pid";; esac; done
  [ -n "$leaves" ] || break
  kill -STOP $leaves
  kill -9 $leaves
  sleep 1
done 2>/dev/null
"""
"""Kills processes without children, so that their parents reap them and end.

Orphans go to the container's first process. If that is PostgreSQL, it takes a killed one for a crash of its own, and
ends all sessions. The processes stop first, so that none takes the end of another for the end of its input.
"""


async def kill_marked(container: DockerContainer, command: Exec, mark: str, *, children_first: bool = False) -> None:
    """Kill all processes of `command` in `container`, whose variable MARK is `mark`. A failure is logged, not raised.

    A busy engine may still be starting the command, so this is repeated until the command has ended.
    With `children_first`, shells get some seconds to end by themselves after the programs that they wait for.
    """
    problem, script = "", (_KILL_CHILDREN if children_first else "") + _KILL
    try:
        with anyio.fail_after(KILL_TIMEOUT_S):
            while True:
                problem = await _kill(container, script, mark)
                if problem or not await is_running(command):
                    break
                await anyio.sleep(_RETRY_S)
    except (DockerError, TimeoutError) as error:
        problem = str(error) or "timed out"
    if problem:
        log.warning("exec_not_ended", container=container.id, reason=problem)


async def _kill(container: DockerContainer, script: str, mark: str) -> str:
    """Returns why it failed; "" if it did not. Raises DockerError."""
    killer, output = await container.exec(["/bin/sh", "-c", script, f"{MARK}={mark}"]), ""
    async with killer.start() as stream:
        while (message := await stream.read_out()) is not None:
            output += message.data.decode(errors="replace")
    exit_code = await exit_code_after_eof(killer)
    return "" if exit_code == 0 else output or f"exit code {exit_code}"
