"""Hivemind's daemon, command line and Python client. docs/internals/architecture.md describes the design.

__main__.py          ``python -m hivemind`` and the command ``hivemind``
own_packages.py      imports this project's packages where others have the same names
deferred_imports.py  imports libraries without the modules that this program does not need
config.py            the daemon's settings from flags, environment, file and defaults; settings.py: their table
secret_files.py      reads passwords, passphrases and keys from files
own_address.py       finds this machine's advertised address, even during boot
exception_groups.py  the first error of a group
interruptible.py     runs asynchronous work so that Ctrl-C ends it

node/           assembles and runs the parts of a node
machine/        the systemd unit, and the checks of `hivemind doctor`
reboots/        rolling reboots
installation/   distributes the program to other machines, and replaces it
upgrade/        rolling upgrades
lifecycle/      creating, joining and leaving a cluster, and node removal
backups/        the leader's side of stack backups
recovery/       state backups, disaster recovery and offline repairs
certificates/   TLS certificates for domains
credentials/    certificates, keys and passwords while the node runs
api_server/     serves the API
stack_drivers/  executes stack deploys and restores on the leader
cluster/        this node's view of the others
orchestrator/   scheduling and reconciliation on the leader
cloud/          machines at cloud providers
peer/           mutual TLS connections between nodes
observability/  log and metrics; exports/: to other systems; alerting/: alerts to their receivers

cli/            the command line; client/: the Python client
from_checkout/  the process in which a node deploys a stack from git
watching/       waits for deploys and prints their progress, for both; terminal/: prints tables and bars
deploying/      the library that prepares and submits deploys
dashboard/      the pages at ``/``; manual/: those at ``/docs``, from the Markdown in docs/
"""
