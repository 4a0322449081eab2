"""The sandboxed worker that inspects a Git checkout and describes its project, without deploying it.

It reads an `InspectionRequest` from standard input, and writes msgpack to standard output.
"""

import os
import resource
import sys
from pathlib import Path

import msgspec

from api.formats.detection.inspection import describe_checkout
from api.interfaces.inspection_types import InspectionRequest, ProjectDescription
from hivemind.git_deploy_worker import sandbox
from hivemind.git_deploy_worker.checkout_confinement import HOME

_MAX_OUTPUT_BYTES = 4 * 1024**2


def main() -> None:
    request = msgspec.msgpack.decode(sys.stdin.buffer.read(), type=InspectionRequest)
    # With equal soft and hard limits, the kernel sends SIGKILL, which leaves no core dump.
    resource.setrlimit(resource.RLIMIT_CPU, (request.cpu_s, request.cpu_s))
    resource.setrlimit(resource.RLIMIT_DATA, (request.memory_bytes, request.memory_bytes))
    os.environ.clear()
    os.environ.update(HOME=str(HOME))
    root = Path(request.checkout)
    sandbox.enter_sandbox(root, None, None)
    try:
        found = describe_checkout(request)
        output = msgspec.msgpack.encode(found)
    except MemoryError:
        output = b""
    # Limit the output's size, because the daemon that reads it has no memory limit.
    if not 0 < len(output) <= _MAX_OUTPUT_BYTES:
        output = msgspec.msgpack.encode(ProjectDescription(problem=request.format_limit_exceeded_message()))
    sys.stdout.buffer.write(output)
