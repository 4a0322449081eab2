"""The client-side library that deploys a project: builds its images, uploads its folders, and submits it.

The CLI uses it for `stack deploy`, `apply` and `helm`, and nodes use it to deploy on a Git push. It reports progress as
typed events and raises its own errors. It never prints or exits: `hivemind.progress` renders the events.

compose_adoption.py         prepares the takeover of a project that is running under docker compose
build_context.py            packs a build context as a tar archive, and fingerprints it
compose_build_options.py    translates the keys under `build` to build options and credentials
builds.py                   builds the images of a compose project's services before the stack is deployed
helm_charts.py              reads a Helm chart and its values, and installs or upgrades a release
git_contexts.py             clones build contexts that are Git repositories
compose_files.py            finds a command's compose files, and the name of their stack
folder_conflict_choices.py  the user's choices for conflicts between local folders and their volumes
connection.py               the cluster connection interface that a deploy uses
errors.py                   the exceptions of this package
events.py                   the progress events that a deploy reports
folder_origins.py           tells a deleted file of a mounted folder from one that this copy of the project never had
folder_upload.py            indexes the project's mounted folders, and uploads them
folder_sync.py              fills the volumes that replace the project's mounted folders, and syncs later edits
generated_project.py        generates a compose file for a folder that has none
image_build.py              builds one image on a node
input_files.py              reads input from paths, standard input and URLs
manifests.py                reads Kubernetes manifests
mount_homes.py              asks the cluster which data a project's bind mounts get
older_node_fallbacks.py     fallbacks for older nodes that reject newer request fields
one_off_container.py        prepares a one-off container of a service from the project's files
private_files.py            finds out whether an image gets the project's .env or .git
project_deploy.py           prepares and submits a compose project, or does a dry run
project_files.py            reads a compose project and the local files that it mounts
service_selection.py        selects the services to deploy, and their replica counts
deploy_status.py            the status of a stack deploy, as the API reports it
stack_inputs.py             fetches the stack's variables and base images before the files are read
submission.py               submits a deploy in one request
watch.py                    watches a deploy until it ends
decrypted_variables.py      lists the variables of a compose project that came from encrypted files
sops_documents.py           rewrites SOPS JSON and YAML documents with their decrypted values
sops.py                     decrypts files that were encrypted with SOPS
"""
