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


class StackOrder(Struct, frozen=True, kw_only=True):
    """The standard input of the process, as msgpack.

    Attributes:
        checkout: the absolute path of the repository's files, without links.
        scratch: an empty directory, the only one in which the process may write.
        variables: for the files, with the values of secrets.
        port: of the API, at 127.0.0.1.
        token: the run's, for the API.
    """

    stack: str
    config: PipelineStack
    checkout: str
    scratch: str
    variables: dict[str, str]
    port: int
    token: str
