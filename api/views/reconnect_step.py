"""The next step of a restored stack that no longer follows its git repository."""

from api.interfaces.next_step import NextStep
from api.views.stack_summary import format_name_list
from consensus.model.saved_git_source import SavedGitSource


def make_reconnect_step(stack: str, source: SavedGitSource) -> NextStep:
    command = source.make_reconnect_command(stack)
    text = (
        f"Since the restore, pushes are not deployed. Reconnect {source.repository_url or 'the repository'}, which"
        " deploys its newest commit."
    )
    text += " Enter the new webhook in the repository's settings." * source.has_webhook
    if not source.repository_url:
        text += " The recovery point lacks its URL, branch and credentials."
        return NextStep(action="edit_source", text=text, person="supply_value", template=command)
    if source.omitted:
        # These may include tests or a filter of tags, without which the command could deploy an unwanted commit.
        text += f" That deploy runs without the pipeline's {format_name_list(source.omitted)}: set them again."
        return NextStep(action="edit_source", text=text, person="correct_setting", template=command)
    return NextStep(action="edit_source", text=text, command=command)
