"""Migrates a Git stack's variables from the format in which version 0.7.0 stored them.

That format is released, so this module must not change when the rules for variables do.
"""

from msgspec.structs import replace

from consensus.model.stack_settings import PipelineVariableFields, StackSettings, Variable


def import_git_variables(stored: StackSettings, fields: PipelineVariableFields, *, is_newest: bool) -> StackSettings:
    """Merge the variables from the pipeline's `fields` into settings that are in the 0.7.0 format.

    In 0.7.0, the pipeline's variables overrode the newest settings, and only the pipeline had the names of secrets.
    Each deploy copied the plain variables into the settings, so older versions of the settings already contain their
    own plain variables.
    """
    named = {name: Variable("", is_secret=True, secret=secret) for name, secret in fields.secret_variables.items()}
    if is_newest:
        secret = {name: each for name, each in stored.variables.items() if each.is_secret}
        variables = secret | named | {name: Variable(text) for name, text in fields.variables.items()}
    else:
        variables = named | stored.variables
    return replace(stored, variables=variables, variables_secret=fields.variables_secret)
