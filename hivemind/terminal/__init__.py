"""Terminal output: tables, JSON, YAML, templates, progress and warnings.

go_template.py           kubectl's ``-o go-template``: templates in Go's language, with the functions of kubectl
json_path.py             kubectl's ``-o jsonpath`` and ``-o custom-columns``
printing.py              prints responses: tables for people, JSON and YAML for programs
progress.py              progress on standard error: a bar on a terminal, otherwise a line for each change
step_list.py             a list of steps with durations that is updated in place
status_lines.py          lines that are updated in place, one for each object
raw_streams.py           passes keys and bytes between the standard streams and another program
human_formats.py         human-readable sizes, times and ports
notes_and_exit_codes.py  remarks and warnings on standard error, and exit codes
table.py                 text in columns, aligned by the width of characters in terminals
control_escaping.py      keeps the text of charts, logs and other users from controlling the terminal
failure_impact.py        prints what stops if a node fails
"""
