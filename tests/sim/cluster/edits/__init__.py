"""Sequences of project edits, checked against what Docker Compose would show each service.

`scripts/sim edits` runs them. The real command line deploys real folders to a simulated cluster. After each deploy,
every writable mount gets a new row, and every mount must show its rows.

| module | job |
| --- | --- |
| `projects` | the user's projects, and the edits of their files and folders |
| `generation` | random sequences, their text, and how a failing one is shortened |
| `model` | which rows a mount must show and may show, and which deploys may be refused |
| `machines` | the folders on the server and the laptop, the nodes' separate disks, and the containers' files |
| `runner` | runs a sequence, and follows the next steps of each refusal |

`projects` and `model` import nothing from the product. Never weaken the model to pass: it may excuse only what the
manual says.
"""
