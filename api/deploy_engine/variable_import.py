"""Reads the variables of a git stack as version 0.7.0 stored them. Pure.

That format is released, so this module must not follow later changes of the rules.
"""

from __future__ import annotations

from msgspec.structs import replace

from consensus.model.stack_settings import GitVariables, StackSettings, Variable


def import_git_variables(stored: StackSettings, fields: GitVariables, *, is_newest: bool) -> StackSettings:
    """Return settings in the format of 0.7.0 with the variables that the stack's pipeline kept in `fields`.

    The pipeline overrode the newest settings, and only it had the names of secrets. Each deploy copied the plain
    variables into the settings, so earlier versions have their own.
    """
    named = {name: Variable("", is_secret=True, secret=secret) for name, secret in fields.secret_variables.items()}
    if is_newest:
        secret = {name: each for name, each in stored.variables.items() if each.is_secret}
        variables = secret | named | {name: Variable(text) for name, text in fields.variables.items()}
    else:
        variables = named | stored.variables
    return replace(stored, variables=variables, variables_secret=fields.variables_secret)
