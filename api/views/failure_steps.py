"""Chooses the next steps after a failed deploy or build.

Each step must lead to a new state, in which the first step is a different one. So a step for a person ends with the
command that deploys the correction, and a failure that predates the current settings is only deployed again.
"""

import re
from collections.abc import Iterator

from msgspec.structs import replace

from api.interfaces.next_step import CHOOSE_A_STEP, FOLLOW_THE_STEPS, NextStep, PersonTask, StepAction
from consensus.model.app_spec import AppSpec
from consensus.model.credential_detection import is_probably_secret
from consensus.model.database_connection_errors import (
    URL_ENGINES,
    advise_disabling_tls,
    infer_missing_url_variables,
    make_add_database_command,
)
from consensus.model.failure_advice import CANNOT_RUN_IMAGE, PUSH_ADVICE
from consensus.model.host_advice import ADD_HEADER, SEND_DOMAIN, make_host_command
from consensus.model.http_route import AUTO, OFF, HttpRoute
from consensus.model.moment import Moment
from consensus.model.namespace import strip_namespace
from consensus.model.secret_and_config_versions import make_version_row_key
from consensus.model.stack_checkpoint import ReplacedObjects
from consensus.model.stack_deploy import StackDeploy, StackDeployStatus
from consensus.model.stack_rendering import StoredSource
from consensus.model.stack_settings import SETTINGS_SECRET
from consensus.model.variable_errors import find_missing_variable, find_rejected_variable, reports_newer_schema
from consensus.queries.backups.deploy_recovery_points import advise_data_rollback
from consensus.queries.deploys.git_stacks import find_stack_pipeline
from consensus.queries.deploys.stack_deploys import find_row_by_name, list_deploys
from consensus.queries.deploys.stack_state import find_current_deploy, has_deployed_code
from consensus.queries.network.unserved_domains import make_deploy_command
from consensus.queries.root_causes import RootCause
from consensus.queries.stacks.stack_history import HistoryEntry
from consensus.store.state import State
from consensus.store.tables import list_keys

RESTORE_MIGRATION_FILE = (
    "The database has a migration that this code lacks. Put that migration's file back into the code"
)
_CLOSED_PORT = re.compile(r"nothing listens on ([0-9]+) in ")
_CONTAINER_STAGES = ("start", "migration", "health_check")


def make_deploy_step(state: State, stack: str, text: str) -> NextStep:
    """Return the step that deploys the stack's newest files. `text` is a sentence without its period."""
    command = make_deploy_command(state, stack)
    if command[0] == "pipeline":
        return NextStep(action="deploy", text=f"{text}.", command=(*command, "--follow"))
    place = " from the project's directory" * (command[0] == "stack")
    return NextStep(action="deploy", text=f"{text}{place}.", command=command)


def make_correction_step(
    state: State, stack: str, text: str, person: PersonTask, action: StepAction, service: str = ""
) -> NextStep:
    """Return the step in which a person does what `text` says, and then deploys."""
    pushes = person == "correct_code" and find_stack_pipeline(state, stack) is not None
    deploy = make_deploy_step(state, stack, f"{text}, then {'push and deploy' if pushes else 'deploy again'}")
    return NextStep(action=action, text=deploy.text, person=person, template=deploy.command, service=service or None)


def choose_steps_after_failure(
    state: State, stack: str, entry: HistoryEntry, cause: RootCause, *, is_down: bool, shows_variables: bool
) -> list[NextStep]:
    """Return the steps after the stack's unresolved failure. `is_down` says whether a service is failing now.

    The steps quote from the logs in `cause`, so the caller removes those if the user may not read them.
    """
    return list(_Failure(state, stack, entry, cause).list_steps(is_down=is_down, shows_variables=shows_variables))


class _Failure:
    """The facts of one failed deploy or build."""

    def __init__(self, state: State, stack: str, entry: HistoryEntry, cause: RootCause) -> None:
        self._state, self._stack, self._entry, self._cause = state, stack, entry, cause
        self._row = row = entry.row if isinstance(entry.row, StackDeploy) else None
        self._is_in_place = row is not None and row.status is StackDeployStatus.FAILED and not row.rollback_changes
        """Whether the stack has kept the failed version, so that a change of settings deploys it again."""
        self._discarded = () if row is None or self._is_in_place else row.source.settings
        rendering = None if row is None else row.objects.rendering
        self._source = StoredSource() if rendering is None else rendering.source
        objects = ReplacedObjects() if row is None else row.objects
        self._spec = objects.apps.get(cause.service) or objects.jobs.get(cause.service)

    def list_steps(self, *, is_down: bool, shows_variables: bool) -> Iterator[NextStep]:
        row = self._row
        if row is not None and row.adoption is not None and row.adoption.stage != "switched":
            text = "Correct the cause, then adopt the compose project again from its directory."
            template = ("stack", "deploy", self._stack, "--adopt")
            yield NextStep(action="view_logs", text=text, person="investigate", template=template)
            return
        if self._cause.stage == "placement" and not any(each.schedulable for each in self._state.nodes.values()):
            text = "No node accepts containers, so the deploy would fail again. Make a node available."
            yield NextStep(action="view_nodes", text=text, person="provide_node")
        if row is not None and self._cause.stage == "cancelled" and self._entry.is_rollback:
            yield self._repeat_rollback(row)
            return
        if self._has_newer_settings() and not self._still_lacks_variable():
            kind = "build" if row is None else "deploy"
            yield self._deploy(f"The settings have changed since the last failed {kind}, so try its files again")
            return
        if SEND_DOMAIN in self._cause.reason and isinstance(self._spec, AppSpec):
            yield self._send_domain_as_host(self._spec)
        if (step := self._move_domains_with_port()) is not None:
            yield step
            return
        if self._discarded and self._has_carried_failed_files():
            fact = "This change of settings also deployed the files of a failed deploy"
            rollbacks = [each for each in self._list_rollbacks() if not each.loses]
            yield from (replace(each, text=f"{fact}. {each.text}") for each in rollbacks)
            text = "Or correct those files" if rollbacks else f"{fact}. Correct them"
            correction = make_correction_step(self._state, self._stack, text, "correct_code", "view_logs")
            yield replace(correction, is_alternative=bool(rollbacks))
        if self._discarded:
            yield self._repeat_settings_change(shows_variables=shows_variables)
            return
        if (step := self._roll_back_without_migration()) is not None:
            yield step
            return
        has_outage = is_down and row is not None and row.status is StackDeployStatus.FAILED
        rollbacks = list(self._list_rollbacks()) if has_outage else []
        if (setting := self._choose_setting_from_logs()) is not None:
            yield setting
            if not self._is_in_place:
                yield self._deploy("Then deploy the new version again")
            yield from (replace(each, is_alternative=True) for each in rollbacks)
            return
        # The fastest way to end an outage comes first, unless it loses data.
        yield from (each for each in rollbacks if not each.loses)
        yield self._choose_correction()
        may_lack_variable = self._cause.stage in _CONTAINER_STAGES and not reports_newer_schema(self._cause.last_lines)
        if self._spec is not None and may_lack_variable and (step := self._set_variable("NAME")):
            later = "" if self._is_in_place else ", and then deploy again"
            yield replace(step, text=f"If a variable is missing or wrong, set it instead{later}.", is_alternative=True)
        yield from (each for each in rollbacks if each.loses)

    def _deploy(self, text: str) -> NextStep:
        return make_deploy_step(self._state, self._stack, text)

    def _send_domain_as_host(self, spec: AppSpec) -> NextStep:
        """Return the step for a check that was rejected while it sent the replica's address as `Host`."""
        service = self._cause.service
        fact = f"If {service} restricts its allowed hosts"
        if ADD_HEADER not in self._cause.reason and (command := make_host_command(spec)):
            text = f"{fact}, let its health check send the domain."
            return NextStep(action="edit_service", text=text, command=command, service=service)
        return NextStep(action="edit_service", text=f"{fact}, {ADD_HEADER}.", person="correct_setting", service=service)

    def _move_domains_with_port(self) -> NextStep | None:
        """Return the step after a change of PORT has failed because a domain names the old port.

        Neither change can succeed alone.
        """
        spec, service, ports = self._spec, self._cause.service, _CLOSED_PORT.search(self._cause.reason)
        changes_port = not {"variable PORT", f"variable PORT of {service}"}.isdisjoint(self._discarded)
        if ports is None or not changes_port or not isinstance(spec, AppSpec):
            return None
        old, new = int(ports[1]), spec.env.get("PORT", "")
        if not (routes := [each for each in spec.routes if each.port == old]) or new == ports[1] or not new.isdecimal():
            return None
        text = f"A domain of {service} names port {old}, so change PORT and the domain's port together."
        plain = (HttpRoute(domain=each.domain, path=each.path, port=old, tls=each.tls) for each in routes)
        if [*plain] != routes or any(each.tls not in (AUTO, OFF) for each in routes):
            # The flag would replace the domain's guards and other options.
            text = f"{text} Keep the domain's other options."
            return NextStep(action="edit_service", text=text, person="correct_setting", service=service)
        domains = (f"{'http://' * (each.tls != AUTO)}{each.domain + each.path.rstrip('/')}={new}" for each in routes)
        flags = (word for each in domains for word in ("--domain", each))
        command = ("set", service, "-n", self._stack, "--env", f"PORT={new}", *flags)
        return NextStep(action="edit_service", text=text, command=command, service=service)

    def _has_newer_settings(self) -> bool:
        """Return whether there are settings that the failed version did not have."""
        row, run = self._row, self._entry.run
        if row is not None and self._is_in_place and self._source.deferred:
            return True
        settings = find_row_by_name(self._state, "secrets", self._stack, SETTINGS_SECRET)
        tried = row.end if row is not None else None if run is None else run.creation
        if settings is None or tried is None or (row is not None and not row.status.is_final):
            return False
        newest = self._state.secret_versions[make_version_row_key(settings.name, settings.version)]
        return Moment(settings.updated_at_s, newest.created_index).is_after(tried)

    def _roll_back_without_migration(self) -> NextStep | None:
        """Return the step after a rebuild of an earlier commit whose migration has failed, as on a newer schema."""
        row, run = self._row, self._entry.run
        if row is None or run is None or run.reason != "rollback" or self._cause.stage != "migration":
            return None
        good = (each for each in list_deploys(self._state, self._stack) if each.status is StackDeployStatus.SUCCEEDED)
        if not (numbers := [each.number for each in good if each.source.commit == row.source.commit]):
            return None
        text = f"Return to deploy {numbers[-1]} instead, which has that commit and does not run its migration again."
        command = ("rollback", self._stack, "--stack", "--to", str(numbers[-1]))
        return NextStep(action="roll_back", text=text, command=command)

    def _still_lacks_variable(self) -> bool:
        """Return whether the log of a rolled-back deploy of files names a variable that nobody has set since."""
        if self._spec is None or self._is_in_place or self._discarded or self._cause.stage not in _CONTAINER_STAGES:
            return False
        name = find_missing_variable(self._cause.last_lines, self._spec.env)
        is_database = name in URL_ENGINES
        return name is not None and not is_database and name not in self._map_saved_variables()

    def _has_carried_failed_files(self) -> bool:
        """Return whether a change of settings was applied to the files that an earlier deploy has failed with."""
        current = find_current_deploy(self._state, self._stack)
        if (
            current is None
            or (proven := current.objects.rendering) is None
            or not has_deployed_code(self._state, self._stack)
        ):
            return False
        later = (each for each in list_deploys(self._state, self._stack) if each.number > current.number)
        has_failed = any(each.status is StackDeployStatus.FAILED and not each.source.settings for each in later)
        return has_failed and (proven.source.apps, proven.source.jobs) != (self._source.apps, self._source.jobs)

    def _repeat_settings_change(self, *, shows_variables: bool) -> NextStep:
        """Return the step after a change of settings that was rolled back, which another deploy would not have."""
        variables = [each.removeprefix("variable ") for each in self._discarded if each.startswith("variable ")]
        is_value_at_fault = self._cause.stage in _CONTAINER_STAGES and not self._has_lost_node()
        if len(variables) < len(self._discarded) or len({each.partition(" of ")[2] for each in variables}) > 1:
            subject = "the setting or the code that fails with it" if is_value_at_fault else "the cause"
            text = f"Correct {subject}, then repeat the discarded change of settings."
            service = self._cause.service or None
            return NextStep(action="edit_service", text=text, person="correct_setting", service=service)
        names = [each.partition(" of ")[0] for each in variables] if shows_variables else ["NAME"]
        advice = "Correct the value" if is_value_at_fault else "Correct the cause"
        text = f"{advice}, then set {', '.join(names) if shows_variables else 'the variables'} again."
        return self._make_variable_step(text, names, variables[0].partition(" of ")[2], is_new=True)

    def _has_lost_node(self) -> bool:
        return "the loss of node" in self._cause.details or " is lost" in self._cause.reason

    def _choose_setting_from_logs(self) -> NextStep | None:
        """Return the step that supplies the database or variable that the failure names, if it names one."""
        cause, spec = self._cause, self._spec
        if cause.stage == "config" and (name := find_missing_variable([cause.reason], ())):
            return self._make_variable_step(f"Set the variable {name}, which the files require.", [name])
        if spec is None or cause.stage not in _CONTAINER_STAGES:
            return None
        given = {name for name, value in spec.env.items() if value}
        given.update(mount.env for mount in (*spec.secrets, *spec.configs) if mount.env)
        for name in (each for each in infer_missing_url_variables(cause.last_lines) if each not in given):
            if (command := make_add_database_command(self._stack, name)) and not self._has_server(URL_ENGINES[name]):
                text = f"Add a database, because {cause.service} has no {name}."
                return NextStep(action="add_database", text=text, command=command, service=cause.service)
        if name := find_missing_variable(cause.last_lines, given):
            step = self._set_variable(name, is_missing=True)
            return step and replace(step, text=f"Set the variable {name}, which {cause.service} lacks.")
        scopes = self._map_saved_variables()
        if name := find_rejected_variable(cause.last_lines, given.intersection(scopes)):
            text = f"Correct the variable {name}, which {cause.service} rejects."
            return self._make_variable_step(text, [name], scopes[name])
        return None

    def _map_saved_variables(self) -> dict[str, str]:
        """Return the variables that are known to be saved: the service's own with its name, and the stack's with "".

        The settings are encrypted, so this relies on the source and on the history.
        """
        scopes = {name: "" for name, value in self._source.variables.items() if value}
        kept = (
            row for row in list_deploys(self._state, self._stack) if row.status is not StackDeployStatus.ROLLED_BACK
        )
        for text in (each for row in kept for each in row.source.settings if each.startswith("variable ")):
            name, _, service = text.removeprefix("variable ").partition(" of ")
            if service in ("", self._cause.service):
                scopes[name] = service or scopes.get(name, "")
        return scopes

    def _has_server(self, engine: str) -> bool:
        apps = (self._state.apps[key] for key in list_keys(self._state, "apps", self._stack))
        return any(engine in app.spec.image or strip_namespace(app.name) == engine for app in apps)

    def _set_variable(self, name: str, *, is_missing: bool = False) -> NextStep | None:
        """Return the step that gives the failed service a variable, or None if only its files can do that."""
        source, service = self._source, self._cause.service
        # A stack variable reaches a compose file's service only if the file refers to it.
        is_used = source.method == "compose" and self._spec is not None and name in self._spec.env
        if (source.method == "dockerfile" or is_used) and not (is_missing and name in self._map_saved_variables()):
            return self._make_variable_step("", [name], is_new=is_missing)
        exists = any(find_row_by_name(self._state, table, self._stack, service) for table in ("apps", "jobs"))
        return self._make_variable_step("", [name], service, is_new=is_missing) if exists else None

    def _make_variable_step(self, text: str, names: list[str], service: str = "", *, is_new: bool = False) -> NextStep:
        """Return the step that sets variables. Only a stored one remembers that it is secret."""
        flags = ("--secret",) if is_new and any(is_probably_secret(name, "") for name in names) else ()
        scope = ("--service", service) if service else ()
        template = ("env", "set", "-n", self._stack, *scope, *(f"{name}=VALUE" for name in names), *flags)
        return NextStep(
            action="edit_variables", text=text, person="supply_value", template=template, service=service or None
        )

    def _choose_correction(self) -> NextStep:
        cause, service = self._cause, self._cause.service
        if cause.stage == "conflict":
            return self._deploy("Once the other operation has ended, deploy again")
        if cause.stage == "cancelled":
            return self._deploy("When you are ready, deploy again")
        text, person, action = self._describe_correction()
        source = self._source
        is_added = self._spec is not None and source.method and service not in {*source.apps, *source.jobs}
        if person == "correct_code" and (is_added or not (self._row is None or source.apps or source.jobs)):
            # The files do not describe this service.
            text = f"Correct the settings of {service}, which deploys it again."
            return NextStep(action="edit_service", text=text, person="correct_setting", service=service)
        return make_correction_step(self._state, self._stack, text, person, action, service)

    def _describe_correction(self) -> tuple[str, PersonTask, StepAction]:
        cause, service = self._cause, self._cause.service
        if self._has_lost_node():
            return "Check the lost node and the data", "investigate", "view_nodes"
        if CHOOSE_A_STEP in cause.reason:
            return "Take one of the steps in the failure's message", "investigate", "choose_data"
        if FOLLOW_THE_STEPS in cause.reason:
            return "Follow the steps in the failure's message", "investigate", "choose_data"
        if reports_newer_schema(cause.last_lines):
            return RESTORE_MIGRATION_FILE, "correct_code", "view_logs"
        if CANNOT_RUN_IMAGE in cause.reason:
            return "Start a node with Docker or Podman", "provide_node", "view_nodes"
        if PUSH_ADVICE in cause.reason:
            return f"Correct the image of {service}, or push it to the cluster", "correct_code", "edit_service"
        if "out of memory" in cause.reason:
            return f"Raise the memory limit of {service}", "correct_code", "edit_service"
        if "nothing listens on" in cause.reason:
            return f"Give {service} the port that its program listens on", "correct_code", "edit_service"
        if advise_disabling_tls(service, cause.last_lines):
            return f"Let {service} connect to its database without TLS", "correct_code", "edit_variables"
        match cause.stage:
            case "clone":
                return "Check the repository's URL, branch and credentials", "investigate", "edit_source"
            case "test" | "build":
                return "Correct the code that fails in the log", "correct_code", "view_logs"
            case "config":
                return "Correct the stack's files", "correct_code", "view_logs"
            case "pull":
                return f"Correct the image of {service}, or log in to its registry", "correct_code", "registry_login"
            case "placement":
                return f"Make a node available for {service}, or lower its requirements", "provide_node", "view_nodes"
            case "health_check":
                return f"Correct the code or the health check of {service}", "correct_code", "edit_service"
            case "migration" | "start":
                return f"Correct the code or the command of {service}", "correct_code", "view_logs"
            case _:
                return "Remove the cause", "investigate", "view_logs"

    def _repeat_rollback(self, row: StackDeploy) -> NextStep:
        """Return the step after a cancelled rollback. A deploy would install the version that the user was leaving."""
        good = (each for each in list_deploys(self._state, self._stack) if each.status is StackDeployStatus.SUCCEEDED)
        same = [each.number for each in good if row.source.commit and each.source.commit == row.source.commit]
        command = ("rollback", self._stack, "--stack", "--to")
        if target := row.source.restores or max(same, default=0):
            text = f"When you are ready, roll back to deploy {target} again."
            return NextStep(action="roll_back", text=text, command=(*command, str(target)))
        text = "When you are ready, choose a deploy in the history, and roll back to it."
        return NextStep(action="view_logs", text=text, person="investigate", template=(*command, "NUMBER"))

    def _list_rollbacks(self) -> Iterator[NextStep]:
        """Yield the ways back to the last working version."""
        state, stack = self._state, self._stack
        if (current := find_current_deploy(state, stack)) is None or not has_deployed_code(state, stack):
            return
        later = [each for each in list_deploys(state, stack) if each.number >= current.number]
        has_tried = any(
            each.source.kind == "rollback" or (each.rollback_changes and each.status is StackDeployStatus.FAILED)
            for each in later[1:]
        )
        if later[0].number == current.number and not has_tried:
            command = ("rollback", stack, "--stack", "--to", str(current.number))
            text = f"Roll back to deploy {current.number}, the last one that worked."
            yield NextStep(action="roll_back", text=text, command=command)
        elif has_tried and (advice := advise_data_rollback(state, stack)):
            partial = ("--partial",) * ("--partial" in advice)
            yield NextStep(
                action="roll_back_with_data",
                text="If the new version has migrated the data, you can instead roll back with the data.",
                command=("stack", "rollback", stack, "--with-data", *partial),
                is_alternative=True,
                loses="all writes since the restored snapshot or backup, whose time the command shows first",
            )
