"""A fault for a daemon's state machine, to be used in place of the function for DeployApp.

Applying the deploy of the app `poison` raises an error, whose text has the app's variables.
"""

from typing import Any

from consensus import apply
from consensus.apply.draft import Draft
from consensus.commands import DeployApp
from consensus.model.namespace import strip_namespace
from consensus.outcomes import AnyOutcome

POISON = "poison"
_deploy = apply._APPLY[DeployApp]


def deploy_or_raise(draft: Draft, command: Any) -> AnyOutcome:
    if strip_namespace(command.spec.name).startswith(POISON):
        raise KeyError(str(command.spec.env))
    return _deploy(draft, command)
