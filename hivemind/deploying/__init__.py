"""Deploys a project: builds its images, copies its folders, sends it to the cluster, and waits for it.

The command line uses it for `stack deploy`, `apply` and `helm`, and a node for a push. It prints its progress, and
raises click.ClickException with messages for users, but needs no running command.

from_checkout/      the process in which a node deploys a stack from git
waits/              waits for replicas, deployments, releases and runs
build_context.py    the files that a build needs, as a tar archive and as a fingerprint
builds.py           builds the images of a compose project's services before the stack is deployed
changes.py          shows what a deploy has changed, and waits for it
charts.py           reads a Helm chart and its values, and installs or upgrades a release
clones.py           contexts of builds that are git repositories
compose_files.py    which compose files a command means, and the stack that they describe
connection.py       what a deploy needs of its connection to the cluster
folder_archives.py  describes these folders, and sends them
folders.py          fills the volumes that stand for the project's folders, and copies later edits to them
image_build.py      builds one image on a node
input_files.py      reads paths, standard input and URLs
manifests.py        reads Kubernetes manifests
older_nodes.py      deploys to nodes that refuse the newer fields of mounts
orders.py           what a user has said about conflicts between folders and their volumes
outcome.py          waits for a stack's deploy, and then finishes it or takes it back
project.py          deploys a compose project, or plans that
project_files.py    reads a compose project with the local files that it mounts
services.py         which services of a compose project are deployed, and with how many replicas
decrypted_variables.py  lists the variables of a compose project that came from encrypted files
sops_documents.py   rewrites the JSON and YAML documents of SOPS with their decrypted values
sops.py             decrypts the files that SOPS has encrypted
"""
