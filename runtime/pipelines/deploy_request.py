"""What a node tells the process that deploys a stack from a checkout, and what its exit code means."""

from __future__ import annotations

from msgspec import Struct

from consensus.model.pipeline_stack import PipelineStack

TRY_AGAIN = 75
"""The exit code if the cluster gave no answer, as during an election: EX_TEMPFAIL of sysexits.h."""
REASON = "\x1e"
"""Begins the line of the output that says why the deploy has failed."""
READ = "\x1f"
"""Begins each line of the output that names a path which the deploy has read outside of the stack's folder."""
HIDE = "\x1c"
"""Begins each line of the output with a decrypted value, which the log must not show."""
WAITS = "\x1d"
"""The line of the output after which the deploy only watches. Ending the process then does no harm."""


class DeployRequest(Struct, frozen=True, kw_only=True):
    """The standard input of the process, as msgpack.

    Attributes:
        config: the pipeline's, with the stack's build method as its format.
        checkout: the absolute path of the repository's files, without links.
        scratch: an empty directory, the only one in which the process may write.
        variables: for the files, in a cluster too old for secret references. Otherwise the API gives them.
        secret_values: of the variables from `secret_variables` and `variables_secret`. Only charts get them, and the
            fields that are needed to read or build a project.
        commit_variables: COMMIT, BRANCH and TAG, as far as the commit has them. All other variables override them.
        age_keys: for the files that SOPS has encrypted. Files cannot read them as a variable.
        port: of the API, at 127.0.0.1.
        token: the run's, for the API.
    """

    stack: str
    config: PipelineStack
    checkout: str
    scratch: str
    variables: dict[str, str] = {}
    secret_values: dict[str, str] = {}
    commit_variables: dict[str, str] = {}
    run_id: str = ""
    age_keys: str = ""
    port: int
    token: str
