"""Computes a stack's overall status, with a one-sentence explanation."""

from collections.abc import Sequence
from typing import Literal

from msgspec import Struct
from msgspec.structs import replace

from api.views.app import AppItem
from api.views.stack_drift import StackUnapplied
from api.views.stack_failure_cause import is_failure_superseded
from api.views.stack_git_source import StackSource
from api.views.stack_history import StackHistoryEntry, describe_history_entry
from consensus.model.restore import Restore
from consensus.queries.deploys.stack_state import find_current_deploy
from consensus.queries.network.unserved_domains import suggest_deploy_command
from consensus.queries.root_causes import find_root_cause
from consensus.queries.stacks.pauses import format_resume_command
from consensus.queries.stacks.stack_history import HistoryEntry, list_history_entries
from consensus.queries.volumes.data_holds import explain_data_hold, list_apps_under_data_hold
from consensus.store.state import State

Tone = Literal["good", "busy", "warning", "bad", "quiet"]
HEALTHY_APP_STATUSES = ("running", "completed", "scaled_down")
"""The app statuses that indicate no problem."""
_STOPPED = {"scaled_down": "all services are stopped", "partly_stopped": "some services are stopped"}
_HEADLINE_SUFFIXES = {
    "degraded": ", but a database writes outside its volume",
    "deploy_failed": ", but an update has failed",
    "unreadable": ", but the repository cannot be read",
    "rolled_back": " after a rollback",
    "drifted": " with manual changes",
    "unapplied": ", but some changes are not applied",
}
"""Maps a summary status to the end of the headline, for a stack that is running."""
_MAX_NAMED = 3


class StackSummary(Struct, frozen=True, kw_only=True):
    """A summary of a stack's current state: one overall status, with its explanation.

    Attributes:
        status: the first of the following that applies: `restoring`, `deploying`, `rolling_back` or `building` during
            that operation; the stack's own `status` if the stack is not running normally; `degraded` if a database
            writes outside its volume; `deploy_failed` or `restore_failed` if that operation failed and the previous
            version still runs; `unreadable` if its git repository cannot be read; `rolled_back` if it was rolled back
            to an earlier commit; `drifted` if it was changed manually; `unapplied` if a newer commit, a domain or a
            setting is not deployed yet; otherwise `running`. The stack's own `status` comes last instead if its only
            stopped services are paused.
        tone: the style in which to display the status.
        message: one sentence. Whatever the status, it mentions changes that are not deployed yet, unless an operation
            is in progress.
        entry: the ID of the history entry that the sentence is about; null if it is about none.
        headline: a short sentence for a header, without the reason of a failure and without commands.
        reason: the root cause of a failed deploy or build, or the problem with the repository or the data; otherwise
            empty.
    """

    status: str
    tone: Tone
    message: str
    entry: str | None = None
    headline: str = ""
    reason: str = ""


class SummaryInputs(Struct, frozen=True, kw_only=True):
    """The fields of a stack's view that are needed, together with its history, to compute its summary."""

    name: str
    status: str
    message: str
    services: Sequence[AppItem]
    failed_updates: Sequence[str]
    source: StackSource | None
    unapplied: Sequence[StackUnapplied]
    paused: Sequence[str]
    is_only_paused: bool


def summarise_stack(state: State, stack: SummaryInputs, now_s: float, watch_s: float) -> StackSummary:
    entries = list_history_entries(state, stack.name)
    if (active := find_entry_in_progress(entries)) is not None:
        item = _describe_with_first_failure(state, active, now_s, watch_s)
        verb = "is being rolled back" if item.status == "rolling_back" else "is in progress"
        summary = _make_summary(
            item.status, "busy", f"{_format_entry_name(item)} {verb}{_format_reason_suffix(item)}", item
        )
        return replace(summary, headline=_capitalise_and_add_period(f"{_format_short_entry_name(item)} {verb}"))
    newest = _describe_with_first_failure(state, entries[-1], now_s, watch_s) if entries else None
    failed = newest if newest is not None and newest.status in ("failed", "rolled_back") else None
    if failed is not None and _has_restore_completed_since(stack, entries[-1]):
        failed = None
    entry = _find_failed_pipeline_run_entry(stack, entries) if failed is None else entries[-1]
    if failed is None and entry is not None:
        failed = _describe_with_first_failure(state, entry, now_s, watch_s)
    is_past = entry is not None and is_failure_superseded(state, stack.name, entry)
    cause = None if entry is None or is_past else find_root_cause(state, entry)
    if cause is not None and failed is newest:
        stack = replace(stack, services=[_with_blocked_status(each, cause.blocked) for each in stack.services])
    stopped_status = stack.status if stack.is_only_paused and stack.status in _STOPPED else None
    if stopped_status is not None:
        # A pause outlasts deploys, so it must not hide their failures, or any other problem.
        stack = replace(stack, status="degraded" if stack.message else "running")
    summary = _add_unapplied_changes(_summarise_idle_stack(state, stack, failed), stack)
    reason = cause.message if cause is not None and summary.entry is not None else summary.reason
    headline = _format_headline(state, stack, summary, None if is_past else failed)
    summary = replace(summary, headline=_capitalise_and_add_period(headline), reason=reason)
    return _add_pauses(state, summary, stack, stopped_status) if stack.is_only_paused else summary


def _has_restore_completed_since(stack: SummaryInputs, entry: HistoryEntry) -> bool:
    """Return whether `entry` is a restore that failed only to start services, and these have started since."""
    if not isinstance(entry.row, Restore) or not entry.row.failures:
        return False
    started = {each.name for each in stack.services if each.status in ("running", "completed")}
    return all(each.name in started for each in entry.row.failures)


def _add_pauses(state: State, summary: StackSummary, stack: SummaryInputs, stopped_status: str | None) -> StackSummary:
    """Add the stack's paused services to the summary. If it reports no problem, it gets `stopped_status`."""
    names, is_one = format_name_list(stack.paused), len(stack.paused) == 1
    fact = f"{names} {'is' if is_one else 'are'} paused"
    commands = " and ".join(format_resume_command(state, stack.name, name) for name in stack.paused[:_MAX_NAMED])
    advice = f"{commands} {'resumes it' if is_one else 'resume them'}"
    if stopped_status is None or summary.tone != "good":
        return replace(summary, message=f"{summary.message}; {fact}")
    message = f"{fact}; {advice}" if stopped_status == "scaled_down" else f"{summary.message}, and {fact}; {advice}"
    headline = f"Service{'' if is_one else 's'} {fact}."
    return replace(summary, status=stopped_status, tone="quiet", message=message, headline=headline)


def _describe_with_first_failure(state: State, entry: HistoryEntry, now_s: float, watch_s: float) -> StackHistoryEntry:
    """Describe a history entry. If several services have failed, the message names only the first failure."""
    item = describe_history_entry(state, entry, now_s, watch_s, shows_logs=False)
    cause = find_root_cause(state, entry)
    if cause is None or not (cause.blocked or cause.also_failed):
        return item
    return replace(item, message="; ".join(filter(None, (cause.message, cause.details, cause.advice))))


def _with_blocked_status(service: AppItem, blocked: Sequence[str]) -> AppItem:
    """Return `service` with the status `blocked` if it is in `blocked` and still deploying.

    Any other status is kept, because a service whose own containers fail is not merely waiting.
    """
    return replace(service, status="blocked") if service.name in blocked and service.status == "deploying" else service


def _format_headline(
    state: State, stack: SummaryInputs, summary: StackSummary, failed: StackHistoryEntry | None
) -> str:
    if failed is not None and summary.entry == failed.id:
        return f"{_format_short_entry_name(failed)} failed{' and was rolled back' * (failed.status == 'rolled_back')}"
    if summary.status in _STOPPED:
        return _STOPPED[summary.status]
    if unwell := [each for each in stack.services if each.status not in HEALTHY_APP_STATUSES]:
        if len(unwell) == 1:
            return f"service {unwell[0].name} {_format_app_status_phrase(unwell[0].status)}"
        return f"{len(unwell)} of {len(stack.services)} services are not ready"
    if stack.status != "running":
        return "requests to the site are failing or slow" if stack.message else "nothing is deployed yet"
    current = find_current_deploy(state, stack.name)
    version = f"deploy {current.number}" if current is not None and current.number else "the stack"
    if summary.status == "drifted" and stack.source is not None and not stack.source.has_manual_changes:
        return f"{version} is running with files from an older backup"
    return f"{version} is running{_HEADLINE_SUFFIXES.get(summary.status, '')}"


def _format_short_entry_name(item: StackHistoryEntry) -> str:
    return "the build" if item.kind == "build" else f"{item.kind} {item.number}"


def _capitalise_and_add_period(text: str) -> str:
    return f"{text[0].upper()}{text[1:]}."


def _find_failed_pipeline_run_entry(stack: SummaryInputs, entries: Sequence[HistoryEntry]) -> HistoryEntry | None:
    """Return the history entry of the newest pipeline run if it failed, unless a user has since rolled back."""
    run = None if stack.source is None or stack.source.rolled_back else stack.source.last_run
    if run is None or run.status != "failed" or run.deployed_by:
        return None
    return next((entry for entry in reversed(entries) if entry.run is not None and entry.run.id == run.id), None)


def _add_unapplied_changes(summary: StackSummary, stack: SummaryInputs) -> StackSummary:
    """Add the stack's first unapplied change to the summary. A `running` status then becomes `unapplied`."""
    # The `rolled_back` summary already says which commit runs, and how to deploy the newest.
    lacking = [each for each in stack.unapplied if (each.kind, summary.status) != ("commit", "rolled_back")]
    if not lacking or lacking[0].message == summary.reason:
        return summary
    more = f"; `hivemind stack info {stack.name}` lists {len(lacking) - 1} more" * (len(lacking) > 1)
    if summary.status != "running":
        return replace(summary, message=f"{summary.message}; {lacking[0].message}{more}")
    return _make_summary("unapplied", "warning", f"{summary.message}, but {lacking[0].message}{more}")


def _summarise_idle_stack(state: State, stack: SummaryInputs, failed: StackHistoryEntry | None) -> StackSummary:
    if stack.status in _STOPPED and not (failed and failed.restore):
        return _make_summary(
            stack.status, "quiet", f"{_STOPPED[stack.status]}; `hivemind stack start {stack.name}` starts them"
        )
    if stack.status != "running":
        return _summarise_non_running_stack(stack, failed)
    version = _format_running_version(state, stack)
    if held := [key for key in list_apps_under_data_hold(state) if state.apps[key].spec.namespace == stack.name]:
        reason = explain_data_hold(held[0])
        return replace(_make_summary("degraded", "bad", f"{version} is running, but {reason}"), reason=reason)
    if failed is not None:
        status = "deploy_failed" if failed.restore is None else "restore_failed"
        # Unless it was rolled back, a failed deploy has changed the stack.
        is_unchanged = failed.kind == "build" or failed.status == "rolled_back"
        running = f"{version} is running" if is_unchanged else "the services are running"
        is_named = not failed.run_id or any(each.kind == "commit" for each in stack.unapplied)
        retry = "" if is_named else f"; {suggest_deploy_command(state, stack.name)} runs the pipeline again"
        return _make_summary(status, "bad", f"{running}, but {_describe_failure(failed)}{retry}", failed)
    if stack.failed_updates:
        return _make_summary("deploy_failed", "bad", f"the update of {format_name_list(stack.failed_updates)} failed")
    return _summarise_git_problems(state, stack, version) or _make_summary("running", "good", f"{version} is running")


def find_entry_in_progress(entries: Sequence[HistoryEntry]) -> HistoryEntry | None:
    """Return the history entry that is in progress, if any.

    A restore takes precedence over a deploy, and a deploy over the builds that wait for it.
    """
    active = (each for each in entries if each.position is None or not getattr(each.row.status, "is_final", True))
    return min(active, key=lambda each: (not isinstance(each.row, Restore), each.position is None), default=None)


def _summarise_non_running_stack(stack: SummaryInputs, failed: StackHistoryEntry | None) -> StackSummary:
    unwell = [
        f"{each.name} {_format_app_status_phrase(each.status)}"
        for each in stack.services
        if each.status not in HEALTHY_APP_STATUSES
    ]
    facts = [format_name_list(unwell), stack.message, "" if failed is None else _describe_failure(failed)]
    tone: Tone = "bad" if failed or stack.status in ("failed", "degraded") else "busy" if unwell else "quiet"
    empty = "nothing is deployed yet"
    if stack.source is None and stack.status == "empty":
        empty += f"; its first deploy gets the saved settings, and `hivemind stack rm {stack.name}` deletes them"
    return _make_summary(stack.status, tone, "; ".join(filter(None, facts)) or empty, failed)


def _format_app_status_phrase(status: str) -> str:
    return "has failed" if status == "failed" else f"is {status.replace('_', ' ')}"


def _summarise_git_problems(state: State, stack: SummaryInputs, version: str) -> StackSummary | None:
    if (source := stack.source) is None:
        return None
    remedy = f"the next push or {suggest_deploy_command(state, stack.name)} deploys the newest commit"
    if source.poll_error:
        reason = "the repository cannot be read: " + source.poll_error.partition("\n")[0]
        return replace(_make_summary("unreadable", "bad", f"{version} is running, but {reason}"), reason=reason)
    if source.rolled_back:
        return _make_summary("rolled_back", "warning", f"{version} is running after a rollback or restore; {remedy}")
    if source.local_deploy:
        return _make_summary("drifted", "warning", f"{version} is running, from local files instead of git; {remedy}")
    if edited := [each.name for each in source.drift if each.kind != "volume"]:
        changed = format_name_list(edited)
        return _make_summary("drifted", "warning", f"{version} is running, with manual changes to {changed}; {remedy}")
    if source.drift:
        folders = format_name_list([each.name for each in source.drift])
        message = f"{version} is running, with the files of {folders} from an older backup; {remedy}"
        return _make_summary("drifted", "warning", message)
    if source.ignored_file is not None:
        reason = source.ignored_file.describe(stack.name)
        return replace(_make_summary("running", "warning", f"{version} is running, but {reason}"), reason=reason)
    return None


def _format_running_version(state: State, stack: SummaryInputs) -> str:
    current = find_current_deploy(state, stack.name)
    commit = stack.source and stack.source.commit_hash
    has_no_code = stack.source is not None and not (commit or stack.source.local_deploy)
    if current is not None and current.source.settings and has_no_code:
        return f"deploy {current.number}, which has no service from the repository,"
    if current is not None and current.number:
        return f"deploy {current.number}{f' (commit {commit[:10]})' if commit else ''}"
    return f"commit {commit[:10]}" if commit else "the stack"


def _format_entry_name(item: StackHistoryEntry) -> str:
    commit = f" of commit {item.commit[:10]}" if item.commit else ""
    return f"{item.kind} {item.number}{commit}" if item.number else f"the build{commit}"


def _describe_failure(item: StackHistoryEntry) -> str:
    return (
        f"{_format_entry_name(item)}"
        f" {'was rolled back' if item.status == 'rolled_back' else 'failed'}{_format_reason_suffix(item)}"
    )


def _format_reason_suffix(item: StackHistoryEntry) -> str:
    return f": {item.message.partition(chr(10))[0]}" if item.message else ""


def format_name_list(names: Sequence[str]) -> str:
    more = f" and {len(names) - _MAX_NAMED} more" if len(names) > _MAX_NAMED else ""
    return ", ".join(names[:_MAX_NAMED]) + more


def _make_summary(status: str, tone: Tone, text: str, item: StackHistoryEntry | None = None) -> StackSummary:
    return StackSummary(status=status, tone=tone, message=text, entry=None if item is None else item.id)
