"""Runs the command line within the test's process, which is faster, against a cluster of real daemons."""

from collections.abc import Callable

from click.testing import CliRunner, Result

from hivemind.cli.main import cli
from tests.support.cluster import Cluster


def command_line(cluster: Cluster, number: int) -> Callable[..., Result]:
    """Return a function that runs ``hivemind …`` as the admin against node `number`. `stdin` is its input."""
    environment = {
        "HIVEMIND_SERVER": cluster.node(number).url,
        "HIVEMIND_USERNAME": "admin",
        "HIVEMIND_PASSWORD": cluster.admin_password,
    }

    def run(*arguments: str, stdin: str | bytes | None = None) -> Result:
        return CliRunner().invoke(cli, arguments, env=environment, input=stdin)

    return run
