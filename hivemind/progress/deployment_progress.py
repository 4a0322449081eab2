"""Wait for an app's deployment and for the replicas that it started, or roll it back."""

import math

from consensus.model.namespace import DEFAULT, qualify_name
from hivemind.client import ApiError
from hivemind.progress.app_progress import wait_for_replicas
from hivemind.progress.connection import OutputConnection
from hivemind.progress.rollout_progress import wait_for_rollback, wait_for_rollout

_ENDED = ("completed", "failed", "rolled_back")


def wait_for_deployment(connection: OutputConnection, deployment_id: str, timeout_s: float) -> str:
    """Wait until a deployment is completed and the app's replicas have stayed up. Return its last message.

    Exits with status 1 if the deployment fails, is rolled back or paused, or after `timeout_s`.
    """
    message = wait_for_rollout(connection, deployment_id, timeout_s)
    done = connection.ask(lambda client: client.get(f"/deployments/{deployment_id}"))
    is_own = done["namespace"] in (DEFAULT, connection.namespace)
    name = done["app_name"] if is_own else qualify_name(done["namespace"], done["app_name"])
    wait_for_replicas(connection, name, timeout_s)
    return message


def roll_back_deployment(connection: OutputConnection, deployment_id: str) -> None:
    """Roll back a deployment unless it has ended, and wait for the rollback to finish.

    The wait is needed because the app accepts no changes until then.
    """
    path = f"/deployments/{deployment_id}"

    def has_ended() -> bool:
        return connection.ask(lambda client: client.get(f"{path}/status"))["status"] in _ENDED

    if has_ended():
        return
    try:
        connection.ask(lambda client: client.post(f"{path}/rollback"))
    except ApiError:
        if has_ended():  # It failed and was rolled back automatically in the meantime.
            return
        raise
    wait_for_rollback(connection, deployment_id, math.inf)
