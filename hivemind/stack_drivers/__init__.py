"""The leader's drivers for stack deploys and restores.

The drivers execute the steps that the `orchestrator` package decides, and apply the same admission checks as the API.

deploys.py       executes the steps of stack deploys
restores.py      executes the steps of restores
source_homes.py  records the homes of the mounts that an earlier version has deployed
"""
