"""The library that deploys a project: builds its images, copies its folders, and submits it to the cluster.

The command line uses it for `stack deploy`, `apply` and `helm`, and a node for a push. It reports progress as typed
events and raises its own errors. It never prints or exits: `hivemind.watching` renders the events.

adoption.py         the plan for adopting a compose project
build_context.py    the files that a build needs, as a tar archive and as a fingerprint
build_keys.py       the keys of `build` as options and credentials of a build
builds.py           builds the images of a compose project's services before the stack is deployed
charts.py           reads a Helm chart and its values, and installs or upgrades a release
clones.py           build contexts that are git repositories
compose_files.py    which compose files a command means, and the stack that they describe
conflict_choices.py  how the user resolves conflicts between folders and their volumes
connection.py       what a deploy needs of its connection to the cluster
errors.py           the errors of this package
events.py           the progress that a deploy reports
folder_archives.py  describes these folders, and sends them
folders.py          fills the volumes that stand for the project's folders, and copies later edits to them
generated_project.py  gives a folder without a compose file a generated one
image_build.py      builds one image on a node
input_files.py      reads paths, standard input and URLs
manifests.py        reads Kubernetes manifests
older_nodes.py      deploys to nodes that refuse newer fields
one_off.py          prepares a one-off container of a service from the project's files
project.py          prepares and submits a compose project, or plans that
project_files.py    reads a compose project with the local files that it mounts
services.py         which services of a compose project are deployed, and with how many replicas
stack_deploy.py     a stack deploy as the API reports it
stack_inputs.py     the variables and base images that a client fetches before it reads the files
submission.py       submits a deploy in one request
watch.py            watches a deploy until it ends
decrypted_variables.py  lists the variables of a compose project that came from encrypted files
sops_documents.py   rewrites the JSON and YAML documents of SOPS with their decrypted values
sops.py             decrypts the files that SOPS has encrypted
"""
