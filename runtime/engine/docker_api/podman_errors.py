"""Map Podman's error responses to the HTTP statuses that Docker uses.

Podman responds to most rejected requests with 500, and gives the reason in the field `cause`: one of the fixed strings
in its `libpod/define/errors.go` and in containers/storage.
"""

from collections.abc import Mapping

_STATUS_OF_CAUSE: Mapping[str, int] = {
    "container already exists": 409,
    "container state improper": 409,
    "exec session state improper": 409,
    "network is being used": 409,
    "that name is already in use": 409,
    "volume is being used": 409,
    "invalid argument": 400,
    "OCI runtime attempted to invoke a command that was not found": 400,
    "OCI runtime command not found error": 400,
    "OCI runtime permission denied error": 400,
}


def map_to_docker_status(status: int, document: object) -> int:
    """Return the status that Docker would use for this error response."""
    cause = document.get("cause") if isinstance(document, dict) else None
    return _STATUS_OF_CAUSE.get(cause, status) if status == 500 and isinstance(cause, str) else status
