"""Serves ``/install`` and its subpaths, where a new machine downloads Hivemind and reports its progress.

These paths are outside ``/api`` because users type ``/install`` into a shell, and only scripts request the others.
"""

import re
from collections.abc import Sequence

from api.deps import Deps
from api.http.errors import InvalidRequest, MethodNotAllowed, PermissionDenied
from api.http.proxies import came_via_api_domain, find_client_address, find_client_scheme
from api.http.request import Request
from api.http.responses import Reply, make_reply
from api.interfaces.installer import Installer
from consensus.queries.nodes.machine_install_progress import (
    STAGES,
    authenticate_reporting_machine,
    plan_progress_update,
)
from runtime.ssrf_protection import Network

SCRIPT = "/install"
PROGRAM = "/install/program"
PROGRESS = "/install/progress"
_MAX_PROGRESS_TEXT_CHARACTERS = 2000
_HOST = re.compile(r"([A-Za-z0-9._-]+|\[[0-9A-Fa-f:.]+\])(:[0-9]{1,5})?")
"""The allowed values of the Host header, which is inserted into a quoted string in the shell script."""
_NONCE = re.compile(r"[0-9a-f]{32,64}")


async def serve_installer(installer: Installer, request: Request, trusted_proxies: Sequence[Network]) -> Reply:
    """Serve the install script (`SCRIPT`) or the Hivemind download (`PROGRAM`).

    Raises InvalidRequest, MethodNotAllowed or `consensus.log.errors.Unavailable`.
    """
    if request.method not in ("GET", "HEAD"):
        raise MethodNotAllowed("this path does not support this method", headers={"Allow": "GET, HEAD"})
    if request.path == SCRIPT:
        host = request.headers.get("host", "")
        if _HOST.fullmatch(host) is None:
            raise InvalidRequest(f"the header Host: expected a name or an address, got {host!r}")
        if came_via_api_domain(request.scope):
            # The script pins the cluster's CA and joins on the peer port. The domain may offer neither, so use the
            # node's own address.
            script = installer.render_script_for_own_address()
        else:
            script = installer.script(find_client_scheme(request.scope, trusted_proxies), host)
        return make_reply(200, script, "text/x-shellscript; charset=utf-8", {"Cache-Control": "no-store"})
    nonce = request.parse_query().text("nonce") or ""
    if nonce and _NONCE.fullmatch(nonce) is None:
        raise InvalidRequest("nonce: expected 32 to 64 hexadecimal digits")
    program = await installer.program(nonce)
    headers = {
        "Content-Type": "application/gzip",
        "Content-Length": str(program.size_bytes),
        "Cache-Control": "no-store",
        **program.headers,
    }
    return Reply(200, headers, b"" if request.method == "HEAD" else program.body)


async def record_install_progress(deps: Deps, request: Request, trusted_proxies: Sequence[Network]) -> Reply:
    """Record a new cloud machine's installation progress, and respond with the machine's source address.

    Raises InvalidRequest, MethodNotAllowed, PermissionDenied or `consensus.log.errors.Unavailable`.
    """
    if request.method != "POST":
        raise MethodNotAllowed("this path does not support this method", headers={"Allow": "POST"})
    query = request.parse_query()
    stage, text, proof = (query.text(name) or "" for name in ("stage", "text", "proof"))
    if stage not in STAGES:
        raise InvalidRequest(f"stage: expected one of {', '.join(STAGES)}")
    if len(text) > _MAX_PROGRESS_TEXT_CHARACTERS:
        raise InvalidRequest(f"text: expected at most {_MAX_PROGRESS_TEXT_CHARACTERS} characters")
    machine = authenticate_reporting_machine(deps.replica.state, stage=stage, text=text, proof=proof)
    if machine is None:
        raise PermissionDenied("proof: expected a keyed hash by the join token of a cloud machine")
    if (report := plan_progress_update(deps.replica.state, machine, STAGES[stage], text)) is not None:
        await deps.proposer.propose(report)
    address = find_client_address(request.scope, trusted_proxies)
    return make_reply(200, address.encode(), "text/plain; charset=utf-8", {"Cache-Control": "no-store"})
