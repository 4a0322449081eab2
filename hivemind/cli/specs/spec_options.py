"""The app spec flags shared by ``app deploy``, ``app plan``, ``app update`` and ``set``."""

import click

from hivemind.cli.inputs.option_groups import combine_options
from hivemind.cli.inputs.spec_file import BODY_FILE
from hivemind.cli.specs.container_options import CONTAINER_OPTIONS, CORES
from hivemind.cli.specs.env_options import ENV_OPTIONS
from hivemind.cli.specs.mount_syntax import MOUNT_OPTIONS
from hivemind.cli.specs.route_syntax import DOMAIN_OPTION

_FILE_OPTION = click.option("--file", "-f", type=BODY_FILE, help="YAML or JSON file with the body of POST /deploy.")
_OPTIONS = (
    click.option("--image", help="Image to run; any name with the process engine."),
    click.option(
        "--resolve-image/--no-resolve-image",
        default=None,
        help="Pin the tag to its current digest (default: yes).",
    ),
    click.option("--replicas", type=click.IntRange(min=0), help="Number of replicas (default: 1)."),
    click.option("--global", "mode", flag_value="global", default=None, help="Run one replica on every suitable node."),
    click.option("--service", help="Name of the service (default: the name of the app)."),
    click.option(
        "--port",
        "--publish",
        "-p",
        "ports",
        multiple=True,
        metavar="[[ADDRESS:]HOST:]CONTAINER[/PROTO]",
        help="Expose a port; with HOST, publish it on all nodes, or on one ADDRESS (repeatable). With ,mode=host, only"
        " nodes with a replica listen, and replicas see the client's address.",
    ),
    DOMAIN_OPTION,
    *ENV_OPTIONS,
    click.option("--label", "-l", multiple=True, metavar="KEY=VALUE", help="Set a label (repeatable)."),
    *MOUNT_OPTIONS,
    *CONTAINER_OPTIONS,
    click.option(
        "--cpu", "--reserve-cpu", type=CORES, help="CPU cores to reserve for each replica, such as 0.5 or 500m."
    ),
    click.option(
        "--memory",
        "--memory-reservation",
        "--reserve-memory",
        help="Memory to reserve for each replica, such as 256M.",
    ),
    click.option("--cpu-limit", "--cpus", "--limit-cpu", type=CORES, help="CPU limit of each replica, in cores."),
    click.option("--memory-limit", "--limit-memory", "-m", help="Memory limit of each replica."),
    click.option("--health-command", "--health-cmd", help="Health check command to run in the container."),
    click.option("--health-http", metavar="[PORT]/PATH", help="HTTP path to check, such as 8080/healthz or /healthz."),
    click.option("--health-tcp", metavar="PORT", type=click.IntRange(1, 65535), help="TCP port to check."),
    click.option("--health-interval", help="Time between health checks, such as 30s."),
    click.option("--health-timeout", help="Maximum time for one health check, such as 5s."),
    click.option("--health-retries", type=int, help="Consecutive failures that make a replica unhealthy."),
    click.option("--health-start-period", help="Startup period in which failures do not count."),
    click.option(
        "--no-health-check",
        "--no-healthcheck",
        is_flag=True,
        help="Disable health checks, including the image's HEALTHCHECK.",
    ),
    click.option(
        "--restart", metavar="POLICY[:MAX]", help="always, on-failure or no, and the maximum number of restarts."
    ),
    click.option("--node-affinity", metavar="KEY=VALUE", help="Run only on nodes with this label."),
    click.option("--service-affinity", metavar="KEY=VALUE", help="Prefer nodes that run replicas with this label."),
    click.option(
        "--spread", metavar="LABEL", help="Spread replicas over the values of this node label, then over nodes."
    ),
    click.option(
        "--rebalance/--no-rebalance", default=None, help="Allow moving replicas to nodes with less load (default: yes)."
    ),
    click.option(
        "--autoscale",
        metavar="MIN-MAX@PERCENT|off",
        help="Autoscale between MIN and MAX replicas, targeting PERCENT of the reserved CPU.",
    ),
    click.option(
        "--image-updates",
        metavar="notify|auto[@INTERVAL]|off",
        help="Report or roll out new images of the tag (default interval: 6h).",
    ),
    click.option(
        "--depends-on",
        multiple=True,
        metavar="APP[:started]",
        help="Start after this app is healthy, or just started (repeatable).",
    ),
    click.option(
        "--min-available", metavar="N|PERCENT", help="Replicas that must stay available during drains (default: all)."
    ),
    click.option("--reschedule-after", help="Wait this long for a lost node, such as 5m (default: do not wait)."),
    click.option(
        "--keep-lost/--no-keep-lost",
        default=None,
        help="Do not replace replicas on a lost node, so that none runs twice.",
    ),
    click.option(
        "--database",
        type=click.Choice(["postgres", "off"]),
        help="Replicate each commit synchronously, and archive the WAL: see `hivemind help postgres`.",
    ),
    click.option(
        "--without-copy",
        type=click.Choice(["continue", "wait"]),
        help="What a database does without a synchronous standby (default: continue).",
    ),
    click.option(
        "--toleration", multiple=True, metavar="KEY[=VALUE][:EFFECT]", help="Tolerate a node taint (repeatable)."
    ),
    click.option("--stop-signal", help="Signal to stop a replica (default: the image's, else SIGTERM)."),
    click.option(
        "--stop-grace-period", "--stop-timeout", help="Grace period before a stopping replica is killed, such as 30s."
    ),
    click.option("--drain-timeout", help="Time to drain requests before a replica is stopped."),
    click.option("--priority-class", help="Priority class, which decides scheduling order and preemption."),
)


add_field_options = combine_options(_OPTIONS)
"""A decorator that adds the flags for individual spec fields, without ``--file``."""
add_spec_options = combine_options((_FILE_OPTION, *_OPTIONS))
"""A decorator that adds ``--file`` and all spec flags.

`app_spec.make_deploy_body` turns them into a request body.
"""
