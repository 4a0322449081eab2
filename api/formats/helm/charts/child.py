"""Renders a Helm chart in a resource-limited child process, since untrusted templates may loop or fill memory.

    python -m api.formats.helm.charts.child < request > response

The request and the response are msgpack. The child's environment is empty.
"""

import resource
import sys
from pathlib import Path

import msgspec
import trio
from msgspec import Struct

from api.formats.helm.charts.model import ChartError, ChartRenderRequest, RenderedChart
from consensus.encoding.expansion_limits import ExpansionBudget, TooLarge
from runtime import oom_scores
lazy from api.formats.helm.charts.chart_archive import read_archive
lazy from api.formats.helm.charts.lookup_function import make_lookup
lazy from api.formats.helm.charts.rendering import Release, render

CPU_S = 60
MEMORY_BYTES = 2 * 1024**3
_TIMEOUT_S = 120.0
_MAX_ERROR_LENGTH = 64 * 1024


class _Response(Struct, frozen=True):
    """The child process's response: the rendered chart, or `error` if rendering failed."""

    chart: RenderedChart | None = None
    error: str = ""


async def render_in_child_process(request: ChartRenderRequest) -> RenderedChart:
    """Render a chart in a child process. Raises ChartError."""
    command = [sys.executable, "-I", "-c", _START, str(Path(__file__).parents[4])]
    with trio.move_on_after(_TIMEOUT_S):
        done = await trio.run_process(
            oom_scores.unprotected(command),
            stdin=msgspec.msgpack.encode(request),
            capture_stdout=True,
            capture_stderr=True,
            check=False,
            env={},
        )
        if done.returncode == 0:
            answer = msgspec.msgpack.decode(done.stdout, type=_Response)
            if answer.chart is None:
                raise ChartError(answer.error)
            return answer.chart
        reason = done.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        raise ChartError(
            f"the chart needs more than {CPU_S} s or {MEMORY_BYTES >> 30} GiB: {reason or done.returncode}"
        )
    raise ChartError(f"the chart was not rendered within {_TIMEOUT_S:g} s")


_START = "import sys; sys.path.append(sys.argv.pop(1)); from api.formats.helm.charts.child import main; main()"
"""The child's start-up code. It extends the path because isolated mode finds only installed packages.

In development, this package is not installed.
"""


def main() -> None:
    resource.setrlimit(resource.RLIMIT_CPU, (CPU_S, CPU_S))
    resource.setrlimit(resource.RLIMIT_AS, (MEMORY_BYTES, MEMORY_BYTES))
    request = msgspec.msgpack.decode(sys.stdin.buffer.read(), type=ChartRenderRequest)
    try:
        answer = _Response(chart=_render_request(request))
        # Limit the response's size, since the daemon that decodes it has no such memory limit.
        ExpansionBudget("aliases and templates").spend_tree(answer)
    except TooLarge as error:
        answer = _Response(error=f"the rendered chart has {error}")
    except ChartError as error:
        answer = _Response(error=str(error)[:_MAX_ERROR_LENGTH])
    sys.stdout.buffer.write(msgspec.msgpack.encode(answer))


def _render_request(request: ChartRenderRequest) -> RenderedChart:
    chart = read_archive(request.archive)
    release = Release(
        name=request.name,
        namespace=request.namespace,
        revision=request.revision,
        is_upgrade=request.revision > 1,
    )
    rendered = render(
        chart, request.values, release, lookup=make_lookup(request.known), checks_values=request.checks_values
    )
    return RenderedChart(
        chart=chart.name,
        version=chart.version,
        app_version=str(chart.metadata.get("appVersion", "")),
        objects=rendered.objects,
        sources=rendered.sources,
        notes=rendered.notes,
    )
