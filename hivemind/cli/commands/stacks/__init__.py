"""Commands for compose projects and Kubernetes manifests.

from_checkout/  the process in which a node deploys a stack from git
apply.py     ``hivemind apply`` and ``hivemind delete``: Kubernetes manifests
builds.py    builds the images of a compose project's services before the stack is deployed
clones.py    contexts of builds that are git repositories
folders.py   fills the volumes that stand for the project's folders, and copies later edits to them
folder_archives.py  describes these folders, and sends them
git.py       the flags and commands for stacks that follow a git repository
older_nodes.py  deploys to nodes that refuse the newer fields of mounts
previews.py  ``hivemind stack previews …``: copies of a stack for pull requests
run.py       ``hivemind stack run``: a command in a new container of a service
services.py  which services of a compose project are deployed, and with how many replicas
stack.py     ``hivemind stack …``
"""
