"""The protocol between a node and the child process that deploys a stack from a git checkout.

This defines the process's input, the markers in its output, and its exit codes.
"""

from collections.abc import Mapping

from msgspec import Struct

from consensus.model.pipeline_run import RunFailure
from consensus.model.pipeline_stack import PipelineStack

RETRY_EXIT_CODE = 75
"""The exit code if the cluster did not respond, as during an election: EX_TEMPFAIL of sysexits.h."""
BUILD_EXIT_CODE, BLOCKED_EXIT_CODE = 80, 81
FAILURES: Mapping[int, RunFailure] = {BUILD_EXIT_CODE: "build", BLOCKED_EXIT_CODE: "conflict"}
"""The kinds of failure that have their own exit code."""
REASON_PREFIX = "\x1e"
"""The prefix of the output line that says why the deploy failed."""
READ_PATH_PREFIX = "\x1f"
"""The prefix of each output line that names a path that the deploy read from outside the stack's folder."""
MASK_PREFIX = "\x1c"
"""The prefix of each output line that holds a decrypted value, which must be masked in the log."""
WAITING_MARKER = "\x1d"
"""The output line that signals that the deploy is now only waiting. From then on, killing the process is harmless."""


class DeployRequest(Struct, frozen=True, kw_only=True):
    """The input of the stack deploy process, sent as msgpack on its standard input.

    Attributes:
        config: the pipeline's stack configuration, with its format set to the stack's build method.
        checkout: the absolute path of the repository's files, with symbolic links resolved.
        scratch: an empty directory, the only place where the process may write.
        variables: the values to interpolate into the stack's files. Set only if the cluster is too old to support
            secret references; otherwise the API supplies the values.
        secret_values: the values of the variables from `secret_variables` and `variables_secret`. They are used only
            for Helm charts, and for the Compose fields that are needed to read or build a project.
        commit_variables: COMMIT, BRANCH and TAG, where the commit has them. All other variables override them.
        age_keys: the keys for decrypting SOPS files. They are not available as variables to the stack's files.
        port: the API's port on 127.0.0.1.
        token: the run's API token.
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
