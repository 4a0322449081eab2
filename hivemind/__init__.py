"""The daemon, the command line and the Python client of Hivemind. docs/internals/architecture.md explains the whole.

__main__.py          ``python -m hivemind`` and the command ``hivemind``
own_packages.py      imports this project's packages where others have the same names
deferred_imports.py  imports libraries without the modules that this program does not need
config.py            the daemon's settings from flags, environment, file and defaults; settings.py: their table
own_address.py       at which other nodes reach this machine, also while it boots
exception_groups.py  the first error of a group
interruptible.py     runs asynchronous work so that Ctrl-C ends it

node/           puts the parts of a node together, and runs them
machine/        the systemd unit, and the checks of `hivemind doctor`
reboots/        reboots machines one at a time
installation/   gives the program to other machines, and replaces it by another
upgrade/        upgrades all nodes to the program of one
lifecycle/      founding, joining, leaving, removal
backups/        the leader's share in the backups of stacks
recovery/       backups and stopped nodes
certificates/   certificates of domains
credentials/    certificates, keys and passwords while the node runs
api_server/     serves the API
cluster/        this node's view of the others
orchestrator/   the leader's decisions
cloud/          machines at cloud providers
peer/           the channel between nodes, and their trust in each other
observability/  log and metrics; exports/: to other systems; alerting/: alerts to their receivers

cli/            the command line; client/: the Python client
from_checkout/  the process in which a node deploys a stack from git
watching/       waits for deploys and prints their progress, for both; terminal/: prints tables and bars
deploying/      the library that prepares and submits deploys
dashboard/      the pages at ``/``; manual/: those at ``/docs``, from the Markdown in docs/
"""
