"""The flags of ``hivemind set`` for a stack's build settings.

Each flag is named after the field that it sets.
"""

from typing import Any

import click

from hivemind.cli.inputs.option_groups import combine_options

BUILT_SERVICE = "web"
_OPTIONS = {
    "build_method": click.option(
        "--build-method",
        type=click.Choice(("dockerfile", "node", "python", "php", "hugo", "static")),
        help="Build the project this way, also if it has a compose file (default: detect).",
    ),
    "install_command": click.option(
        "--install-command", metavar="COMMAND", help="Shell command that installs the dependencies; '' for none."
    ),
    "build_command": click.option(
        "--build-command", metavar="COMMAND", help="Shell command that builds the project; '' for none."
    ),
    "start_command": click.option(
        "--start-command", metavar="COMMAND", help="Shell command of the web server, which must listen on $PORT."
    ),
    "output_folder": click.option(
        "--output-folder", metavar="DIR", help="Serve this folder as a static site, or as PHP's document root."
    ),
    "system_packages": click.option(
        "--system-package",
        "system_packages",
        multiple=True,
        metavar="NAME",
        help="Install this Debian package (repeatable; replaces the saved list).",
    ),
    "publish_server_code": click.option(
        "--publish-server-code/--no-publish-server-code",
        default=None,
        help="Let a static site serve files that look like server code.",
    ),
    "ignore_env_file": click.option(
        "--ignore-env-file/--no-ignore-env-file", default=None, help="Take no variables from the project's .env."
    ),
    "discard_paths": click.option(
        "--discard-path",
        "discard_paths",
        multiple=True,
        metavar="PATH",
        help="Give up what a PHP site has written at this path (repeatable; replaces the saved list).",
    ),
}
BUILD_FIELDS = tuple(_OPTIONS)
add_build_options = combine_options(tuple(_OPTIONS.values()))


def pop_build_setting_flags(service: str, options: dict[str, Any]) -> dict[str, Any]:
    """Remove the build flags from `options`, and return them as the fields of a `BuildChange`.

    Raises click.UsageError if they are given for a service other than `BUILT_SERVICE`.
    """
    change = {name: value for name in BUILD_FIELDS if (value := options.pop(name)) not in (None, ())}
    if change and service != BUILT_SERVICE:
        raise click.UsageError(
            f"all services share the build of {BUILT_SERVICE}, so give its flags to `hivemind set {BUILT_SERVICE}`;"
            f" arguments after -- change the command of {service}"
        )
    return change
