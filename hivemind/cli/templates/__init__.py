"""Templates for the CLI commands and flags that many resource types share.

crud_groups.py       command groups for simple CRUD resource types
data_loss.py         shows which data a command would discard, and prompts for confirmation
logs.py              the flags and output of all ``logs`` commands
list_view.py         the flags of all ``ls`` commands, which filter, sort and format the list
request_commands.py  commands that send a single request, such as ls, info and delete
"""
