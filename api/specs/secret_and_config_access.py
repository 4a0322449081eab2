"""Permission checks for using secrets and config files in containers and routes.

A user who controls a container's command can read everything mounted in it, so mounting a secret or config file
requires permission to read it.
"""

from api.dispatch.call import Call
from api.resources.name_resolution import get_read_permission
from consensus.authorization.access import Access
from consensus.model.workload import WorkloadSpec
from consensus.queries.apps import secret_and_config_usage


def authorise_secret_and_config_use(call: Call, spec: WorkloadSpec) -> None:
    """Raise PermissionDenied if `spec` uses a secret or a config file that the user may not read."""
    if call.identity.access >= Access.VIEW:
        return
    usable = {name for namespace, name in call.usable_secrets if namespace == spec.namespace}
    secrets = {
        mount.name.removeprefix(f"{spec.namespace}/")
        for mount in secret_and_config_usage.list_secret_or_config_mounts(spec, "secrets")
    }
    if secrets - usable or any(secret_and_config_usage.list_basic_auth_secrets(spec)):
        call.identity.authorise_in_namespace(get_read_permission("secrets"), spec.namespace)
    if any(secret_and_config_usage.list_secret_or_config_mounts(spec, "config_files")):
        call.identity.authorise_in_namespace(get_read_permission("config_files"), spec.namespace)
