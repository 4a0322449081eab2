"""Commands and flags that many resource types share.

generated_groups.py  command groups for resources that are created, replaced and deleted as a whole
logs.py              the flags of all ``logs`` commands, and their output: stdout to stdout, stderr to stderr
rows.py              the flags of all ``ls`` commands: which rows are printed, and how
verbs.py             commands with a single request, such as ls, info and delete
"""
