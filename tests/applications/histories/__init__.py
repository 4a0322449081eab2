"""The histories of `tests/sim/cluster/histories` on three Docker hosts, with Django and managed PostgreSQL.

The generator, the commands, the model and the invariants are the simulation's. These modules replace the rest:

| module | job |
| --- | --- |
| `clock` | slows down a history, because real programs take time to start |
| `project` | the compose file and its images |
| `containers` | tells the checks what the engines report |
| `site` | the client, which writes through the stack's domain |
| `faults` | power cuts, crashes, freezes and partitions |
| `runner` | joins drawn histories, and runs them on one cluster |
"""
