"""The ``hivemind job`` commands, which manage one-off and scheduled jobs and their runs."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import click

from hivemind.cli.connection.namespace_guard import run_with_namespace_guard
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.option_groups import combine_options
from hivemind.cli.inputs.spec_file import BODY_FILE, coerce_quoted_scalars, read_body
from hivemind.cli.specs.app_spec import apply_container_flags, copy_options_to_spec, get_mapping_field, merge_into_field
from hivemind.cli.specs.container_args import ContainerArgsCommand
from hivemind.cli.specs.container_options import CONTAINER_OPTIONS, CORES
from hivemind.cli.specs.env_options import ENV_OPTIONS, apply_env_flags
from hivemind.cli.specs.manual_change_warning import warn_of_manual_change
from hivemind.cli.specs.mount_syntax import MOUNT_OPTIONS, apply_mount_flags
from hivemind.cli.specs.short_syntax import expand_short_forms, parse_key_value
from hivemind.cli.specs.unset import unset_fields, unset_option
from hivemind.cli.templates.logs import add_log_options, print_resource_log
from hivemind.cli.templates.request_commands import add_list_command, add_request
from hivemind.client.address import path_part
from hivemind.deploying.connection import fetch_all_rows
from hivemind.progress.job_run_progress import get_newest_run_id, wait_for_run
from hivemind.terminal.notes_and_exit_codes import print_note
from hivemind.terminal.printing import extract_and_print_warnings, print_in_output_format
lazy from consensus.model.job import JobSpec

_COLUMNS = {
    "NAME": "name",
    "SCHEDULE": "schedule",
    "SUSPENDED": "suspended",
    "ACTIVE": "active_runs",
    "LAST RUN": "last_run_at",
    "STATUS": "last_run_status",
    "NEXT RUN": "next_run_at",
}
_RUN_COLUMNS = {
    "RUN": "id",
    "NO": "number",
    "REASON": "reason",
    "STATUS": "status",
    "DONE": "succeeded",
    "OF": "completions",
    "FAILURES": "failures",
    "STARTED": "started_at",
    "FINISHED": "finished_at",
    "MESSAGE": "message",
}
_DIRECT_FIELDS = (
    "name", "image", "resolve_image", "schedule", "time_zone", "concurrency_policy", "completions",
    "parallelism", "backoff_limit", "retry_delay", "timeout", "node_affinity", "priority_class",
)  # fmt: skip


@click.group()
def job() -> None:
    """Manage jobs, which run to completion, once or on a schedule."""


def print_stack_jobs(output: str, stack: Mapping[str, Any]) -> None:
    """Print a table of a stack's jobs below its services. Other output formats already include the jobs."""
    if output == "table" and (jobs := stack.get("jobs")):
        click.echo()
        messages = {"MESSAGE": "message"} if any(each["message"] for each in jobs) else {}
        print_in_output_format(output, jobs, _COLUMNS | messages)


def _make_job_body(
    base: Mapping[str, Any],
    *,
    env: Sequence[str],
    env_files: Sequence[Path],
    env_rm: Sequence[str],
    label: Sequence[str],
    volumes: Sequence[str],
    tmpfs: Sequence[str],
    secrets: Sequence[str],
    configs: Sequence[str],
    args: Sequence[str],
    suspended: bool,
    cpu: float | None,
    memory: str | None,
    **options: Any,
) -> dict[str, Any]:
    """Build a job's request body from `base`, with the flags taking precedence.

    Raises click.UsageError for malformed flags, and if the name or the image is missing.
    """
    body = dict(base)
    copy_options_to_spec(body, options, _DIRECT_FIELDS)
    merge_into_field(body, "resources", {k: v for k, v in (("cpu", cpu), ("memory", memory)) if v is not None})
    if env or env_files or env_rm:
        body["env"] = apply_env_flags(get_mapping_field(body, "env"), env, env_files, env_rm)
    merge_into_field(body, "labels", dict(parse_key_value("--label", text) for text in label))
    apply_mount_flags(body, volumes=volumes, tmpfs=tmpfs, secrets=secrets, configs=configs)
    apply_container_flags(body, options)
    if args:
        body["args"] = list(args)
    if suspended:
        body["suspended"] = True
    for required in ("name", "image"):
        if not body.get(required):
            raise click.UsageError(f"--{required} is required (or `{required}` in the file)")
    return body


_SPEC_OPTIONS = (
    click.option(
        "--file",
        "-f",
        type=BODY_FILE,
        help="YAML or JSON file with the body of POST /jobs.",
    ),
    click.option("--name", help="Name of the job."),
    click.option("--image", help="Image to run."),
    click.option(
        "--resolve-image/--no-resolve-image",
        default=None,
        help="Pin the tag to its current digest (default: yes).",
    ),
    click.option("--schedule", help='Cron expression, such as "*/5 * * * *" or @daily (default: run once, now).'),
    click.option("--time-zone", help="Time zone of the schedule, such as Europe/Berlin (default: UTC)."),
    click.option(
        "--concurrency-policy",
        type=click.Choice(["allow", "forbid", "replace"]),
        help="Overlapping runs: allow both, forbid the new one, or replace the old one.",
    ),
    click.option("--completions", type=int, help="Number of containers that must succeed (default: 1)."),
    click.option("--parallelism", type=int, help="Maximum number of parallel containers (default: 1)."),
    click.option("--backoff-limit", type=int, help="Number of failed attempts to tolerate (default: 6)."),
    click.option("--retry-delay", help="Delay before the first retry; doubles with each retry (default: 10s)."),
    click.option("--timeout", help="Time limit for a run, including retries, such as 30m."),
    click.option("--suspended", is_flag=True, help="Start no runs until the job is resumed."),
    *ENV_OPTIONS,
    click.option("--label", "-l", multiple=True, metavar="KEY=VALUE", help="Set a label (repeatable)."),
    *MOUNT_OPTIONS,
    *CONTAINER_OPTIONS,
    click.option("--cpu", type=CORES, help="CPU cores to reserve for each container, such as 0.5 or 500m."),
    click.option("--memory", help="Memory to reserve for each container, such as 256M."),
    click.option("--node-affinity", metavar="KEY=VALUE", help="Run only on nodes with this label."),
    click.option("--priority-class", help="Priority class, which decides scheduling order and preemption."),
    click.argument("args", nargs=-1),
)


_add_spec_options = combine_options(_SPEC_OPTIONS)


@job.command(cls=ContainerArgsCommand)
@_add_spec_options
@click.option("--wait/--detach", " /-d", help="Wait for the first run, and fail if it fails (default: do not wait).")
@pass_session
def create(session: Session, file: Path | None, wait: bool, **options: Any) -> None:
    """Create a job. ARGS after -- are passed to the container's command."""
    body = _make_job_body({} if file is None else _read_job_file(file), **options)
    session = session.with_namespace_of_spec(body)
    answer = extract_and_print_warnings(session.output, session.ask(lambda client: client.post("/jobs", body)))
    if body.get("schedule") and (stack := session.namespace) and str(body["image"]).startswith(f"{stack}-"):
        print_note(
            f"note: this job keeps its image, and gets no variables of stack {stack}; `hivemind set {body['name']} -n"
            f" {stack} --extends SERVICE --schedule CRON` adds one that follows the stack"
        )
    print_in_output_format(session.output, answer)
    if wait and answer["run_id"]:
        wait_for_run(session, body["name"], answer["run_id"])


class _PositionalNameCommand(ContainerArgsCommand):
    """A command whose first argument before ``--`` is the job's name, unless --name or --file is given."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        end = args.index("--") if "--" in args else len(args)
        given, _, _ = self.make_parser(ctx).parse_args(args[:end])
        words = given.get("args")
        if (
            not isinstance(words, tuple)
            or not words
            or any(isinstance(given.get(key), str) for key in ("name", "file"))
        ):
            return super().parse_args(ctx, args)
        # Try each occurrence, because a flag's value may be the same word.
        for at in (at for at in range(end) if args[at] == words[0]):
            named = [*args[:at], f"--name={words[0]}", *args[at + 1 :]]
            if self.make_parser(ctx).parse_args(named[:end])[0].get("name") == words[0]:
                return super().parse_args(ctx, named)
        return super().parse_args(ctx, args)

    def collect_usage_pieces(self, ctx: click.Context) -> list[str]:
        return ["[OPTIONS]", "[NAME]", "[-- ARGS...]"]


@job.command(cls=_PositionalNameCommand)
@_add_spec_options
@unset_option
@pass_session
def update(session: Session, file: Path | None, unset: Sequence[str], **options: Any) -> None:
    """Update a job. Only new runs are affected.

    Flags override the job's current spec, or --file. ARGS after -- replace the command's arguments. The image tag is
    resolved again only with --image or --file.
    """
    base = _fetch_job_spec(session, options["name"]) if file is None else _read_job_file(file)
    unset_fields(base, unset, JobSpec, file=file)
    body = _make_job_body(base, **options)
    warn_of_manual_change(body)
    session = session.with_namespace_of_spec(body)
    answer = session.ask(lambda client: client.put(f"/jobs/{path_part(body['name'])}", body))
    print_in_output_format(session.output, extract_and_print_warnings(session.output, answer))


def _read_job_file(file: Path) -> dict[str, Any]:
    return coerce_quoted_scalars(expand_short_forms(read_body(file)), JobSpec)


def _fetch_job_spec(session: Session, name: str | None) -> dict[str, Any]:
    if not name:
        raise click.UsageError("expected the job's name: as an argument, by --name, or as `name` in the file")
    spec: dict[str, Any] = session.ask(lambda client: client.get(f"/jobs/{path_part(name)}"))["spec"]
    return spec


add_list_command(job, "/jobs", "jobs", _COLUMNS, "List jobs.")
add_request(job, "info", "GET", "/jobs/{name}", "Show a job.")


@job.command()
@click.argument("name")
@click.argument("run_id", required=False)
@pass_session
def runs(session: Session, name: str, run_id: str | None) -> None:
    """List a job's runs, newest first, or show one run with its containers."""
    if run_id is None:
        print_in_output_format(
            session.output, fetch_all_rows(session, f"/jobs/{path_part(name)}/runs", "runs"), _RUN_COLUMNS
        )
    else:
        print_in_output_format(
            session.output, session.ask(lambda client: client.get(f"/jobs/{path_part(name)}/runs/{run_id}"))
        )


@job.command("run")
@click.argument("name")
@click.option("--wait/--detach", " /-d", help="Wait for the run, and fail if it fails (default: do not wait).")
@pass_session
def trigger(session: Session, name: str, wait: bool) -> None:
    """Run a job now."""
    answer = session.ask(lambda client: client.post(f"/jobs/{path_part(name)}/trigger"))
    print_in_output_format(session.output, answer)
    if wait:
        wait_for_run(session, name, answer["run_id"])


add_request(job, "suspend", "POST", "/jobs/{name}/suspend", "Suspend a job's schedule.")
add_request(job, "resume", "POST", "/jobs/{name}/resume", "Resume a job's schedule. Missed runs are skipped.")
add_request(job, "stop", "POST", "/jobs/{name}/runs/{run_id}/stop", "Stop a run. Its logs are kept.")


@job.command()
@click.argument("name")
@click.argument("run_id", required=False)
@pass_session
def delete(session: Session, name: str, run_id: str | None) -> None:
    """Delete a job and all its runs, or one finished run."""
    job = f"/jobs/{path_part(name)}"
    path = job if run_id is None else f"{job}/runs/{path_part(run_id)}"
    print_in_output_format(
        session.output, session.ask(lambda client: run_with_namespace_guard(client, job, lambda: client.delete(path)))
    )


@job.command()
@click.argument("name")
@click.argument("run_id", required=False)
@add_log_options
def logs(session: Session, name: str, run_id: str | None, **options: Any) -> None:
    """Show the logs of a run (default: the newest)."""
    chosen = run_id or get_newest_run_id(session.ask(lambda client: client.get(f"/jobs/{path_part(name)}")))
    print_resource_log(session, "jobs", name, "runs", chosen, **options)
