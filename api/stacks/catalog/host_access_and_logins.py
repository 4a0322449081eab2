"""Describe the host access that an app catalog template requires, and find its apps' initial logins.

Host access includes privileged containers, devices, host paths and host ports. This module does no I/O.
"""

import posixpath
import re
from collections.abc import Iterator

from api.admission.host_access.field_rules import RestrictedValue, find_restricted_values
from api.admission.host_access.value_checks import CheckContext
from api.deploy_engine.model.desired_state import DesiredObjects
from consensus.authorization.namespace_scope import EVERYWHERE
from consensus.model.mounts import BindMount
from consensus.store.state import State

_FULL_CONTROL_TEXT = "which gives it full control over its machine"
_FIELD_DESCRIPTIONS = {
    "privileged": f"a privileged container, {_FULL_CONTROL_TEXT}",
    "devices": "the device {item} of its machine",
    "gpus": "the graphics cards of its machine",
    "cap_add": "the Linux capability {item}, which ordinary containers lack",
    "security_opt": "to run without a safeguard of ordinary containers ({item})",
    "network_mode": "the network of its machine, with all ports there",
    "pid": "to see the processes of its machine",
    "ipc": "the shared memory of its machine",
}
_ACCOUNT = re.compile(r"(^|_)(USER_?(NAME)?|LOGIN|E?MAIL|PASS(WORD|WD)?|PIN)\Z|ADMIN_(TOKEN|SECRET|KEY)\Z")
_INITIAL_ACCOUNT = re.compile(
    r"ADMIN|ROOT|INIT|DEFAULT|FIRST|OWNER|SUPER|AUTH|LOGIN|DASHBOARD|WEB|UI_|^[A-Z0-9]*_?[A-Z]*\Z"
)
_BACKEND_CREDENTIAL = re.compile(
    r"DB|DATABASE|SQL|POSTGRES|^PG(?!ADMIN)|REDIS|MONGO|SMTP|MAIL(ER)?_|S3|AMQP|LDAP|^SERVICE_"
)


def describe_required_host_access(state: State, stack: str, wanted: DesiredObjects) -> list[str]:
    """Return a sentence for each setting that needs an admin's permission, and for the host ports opened."""
    scene, found = CheckContext(state, stack, EVERYWHERE), []
    for name, app in wanted.apps.items():
        found += [f"{name} wants {_describe_host_access(finding)}." for finding in find_restricted_values(app, scene)]
        ports = [f"{port.host_port}/{port.protocol}" for port in app.ports if port.host_port]
        ports += [f"a free port for {port.container_port}" for port in wanted.unnumbered_ports.get(name, ())]
        if ports:
            shown = ", ".join(ports[:10]) + (f" and {len(ports) - 10} more" if ports[10:] else "")
            found.append(f"{name} wants host ports, which are open without HTTPS: {shown}.")
    for name, volume in wanted.volumes.items():
        if volume.type != "local":
            found.append(f"Volume {name} wants {volume.path or volume.server} ({volume.type}), outside the cluster.")
    return list(dict.fromkeys(found))


def _describe_host_access(finding: RestrictedValue) -> str:
    field = finding.path.rpartition(".")[2]
    if isinstance(bind := finding.item, BindMount):
        path = posixpath.normpath(bind.host_path)
        if path.endswith("docker.sock") or path in ("/run", "/var/run"):
            return f"Docker's socket, {_FULL_CONTROL_TEXT}"
        what = "all files" if path == "/" else path
        return f"to read {what} of its machine" if bind.read_only else f"to read and change {what} of its machine"
    if field in _FIELD_DESCRIPTIONS:
        return _FIELD_DESCRIPTIONS[field].format(item=finding.item)
    return f"a setting of `{field}` that needs an admin{f': {finding.reason}' if finding.reason else ''}"


def list_initial_logins(wanted: DesiredObjects) -> Iterator[tuple[str, str, str]]:
    """Yield `(service, name, value)` for each environment variable that looks like an app's initial login.

    Only apps that have a route are considered.
    """
    for service, app in wanted.apps.items():
        for name, text in app.env.items() if app.routes else ():
            upper = name.upper()
            is_account = (
                _ACCOUNT.search(upper) and _INITIAL_ACCOUNT.search(upper) and not _BACKEND_CREDENTIAL.search(upper)
            )
            if is_account and text.lower() not in ("", "true", "false", "0", "1"):
                yield service, name, text
