"""Histories of commands and faults on whole daemons, checked from outside. `scripts/sim histories` runs them.

| module | job |
| --- | --- |
| `notation` | the text that replays a history |
| `generation` | random histories, and each command in each phase |
| `shrinking` | shortens a failing history |
| `runner` | runs a history with its closing sequence |
| `project` | the compose project and its edits |
| `user`, `commands`, `faults`, `phases` | the steps, through the API |
| `site` | the programs of the containers, and their client |
| `record` | what all of these have seen |
| `versions`, `saved` | the model: which version and which settings the stack may have |
| `data`, `migrations`, `availability`, `settings`, `settled`, `own_source` | the invariants |
| `neighbours`, `files` | two further stacks that mount a folder or a host path, and their invariants |
| `pauses` | the invariant for paused services |
| `advice` | the user who follows the next steps, and its invariant |
| `left_rows` | the check for rows that outlive their stack |

The model and the invariants import nothing from the product; only `advice` and `neighbours` use its command line.
To add an operation, add a command with its `Effect`.
Never weaken an invariant to pass: it may excuse only what the manual says.
"""
