"""Kill a `docker exec` command, which Docker's API can start but not kill.

A second command finds the processes of the first by an environment variable that they inherit, and kills them. This
works even if the engine is on another machine. The container needs `/bin/sh`, `cat`, `tr` and `sleep`.
"""

from functools import partial

import anyio
import structlog

from runtime.engine.docker.exec import is_running, wait_for_exit_code
from runtime.engine.docker.exec_start import start_when_thawed
from runtime.engine.docker_api import DockerError
from runtime.engine.docker_api.containers import DockerContainer
from runtime.engine.docker_api.exec import Exec

log = structlog.get_logger()

MARKER_VARIABLE = "HIVEMIND_EXEC"
"""The environment variable that marks the processes of a command."""
KILL_TIMEOUT_S = 10.0
_RETRY_S = 0.1
_KILL_CHILDREN = """
for round in 1 2 3 4; do
  found= parents= catchers= deaf= leaves= hard= soft=
  for place in /proc/[0-9]*; do
    case $(cat $place/environ 2>/dev/null | tr '\\000' '\\n') in *$0*) ;; *) continue;; esac
    pid=${place#/proc/}
    found="$found $pid"
    while read -r key value; do
      case $key$value in
        PPid:*) parents="$parents $value ";;
        SigCgt:*[2367abef]) catchers="$catchers $pid ";;
        SigIgn:*[2367abef] | SigBlk:*[2367abef]) deaf="$deaf $pid ";;
      esac
    done <$place/status
  done
  [ -n "$found" ] || exit 0
  for pid in $found; do
    case $parents in
      *" $pid "*) case $catchers in *" $pid "*) [ $round -le 2 ] || soft="$soft $pid";; esac;;
      *) leaves="$leaves $pid"
         case $round:$catchers$deaf in [12]:* | *" $pid "*) hard="$hard $pid";; *) soft="$soft $pid";; esac;;
    esac
  done
  kill -STOP $leaves
  [ -z "$soft" ] || kill -INT $soft
  [ -z "$hard" ] || kill -9 $hard
  kill -CONT $leaves
  for tenth in 0 1 2 3 4 5 6 7 8 9; do
    alive=
    for pid in $found; do [ -e /proc/$pid ] && alive=yes; done
    [ $alive ] || break
    sleep 0.1 || { sleep 1; break; }
  done
done 2>/dev/null
"""
"""A script that kills the command's leaf processes first, so that their parents reap them and get a second to exit.

Orphans would be reparented to the container's first process. If that is PostgreSQL, it treats a killed child as a crash
of its own and ends all sessions. The processes are stopped before they are killed, so that none mistakes another's
death for the end of its input.

A shell in a loop starts a new child at once. So from the third round on, the script also sends SIGINT. The signal goes
to parents that have a SIGINT handler (the bit of value 2 in the signal masks), and to children that SIGINT would kill.
As after Ctrl-C, the shell then reaps its child and exits.
"""
_KILL_REST = """
again=yes
while [ $again ]; do
  again=
  for place in /proc/[0-9]*; do
    case $(cat $place/environ 2>/dev/null | tr '\\000' '\\n') in *$0*) kill -9 ${place#/proc/} && again=yes;; esac
  done
done 2>/dev/null
"""
SCRIPT = _KILL_CHILDREN + _KILL_REST
"""A script that kills all processes whose environment contains `$0`."""


async def kill_marked_processes(container: DockerContainer, command: Exec, mark: str) -> None:
    """Kill all processes of `command` in `container`, identified by the value `mark` in the variable `MARKER_VARIABLE`.

    A busy engine may still be starting the command, so the kill is repeated until the command has ended. A failure is
    logged, not raised.
    """
    problem = ""
    try:
        with anyio.fail_after(KILL_TIMEOUT_S):
            while True:
                problem = await _run_kill_script(container, mark)
                if problem or not await is_running(command):
                    break
                await anyio.sleep(_RETRY_S)
    except (DockerError, TimeoutError) as error:
        problem = str(error) or "timed out"
    if problem:
        log.warning("exec_not_ended", container=container.id, reason=problem)


async def _run_kill_script(container: DockerContainer, mark: str) -> str:
    """Run the kill script once. Returns an error message, or "" on success. Raises DockerError."""
    create, output = partial(container.exec, ["/bin/sh", "-c", SCRIPT, f"{MARKER_VARIABLE}={mark}"]), ""
    async with start_when_thawed(create) as (killer, stream):
        while (message := await stream.read_out()) is not None:
            output += message.data.decode(errors="replace")
    exit_code = await wait_for_exit_code(killer)
    return "" if exit_code == 0 else output or f"exit code {exit_code}"
