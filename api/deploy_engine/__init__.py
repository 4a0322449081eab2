"""The engine that deploys compose projects, Kubernetes manifests and Helm releases, each as one change.

changes.py    the operations that turn the current stack into the desired one
checkpoints.py  the state that a stack deploy replaces; restoring.py: plans the rollback to it
ciphertext.py finds values that SOPS has encrypted
decrypted.py  the values that a client has decrypted, which a deploy treats as secret variables
render/       the pure function from a source and the settings to the objects; rendering.py: its inputs from the cluster
content_versions.py  the versions of the secrets and config files that hold the contents of a stack's files
equivalence.py  keeps running containers whose wanted spec is only written differently
deploying.py  plans the changes for a stack or manifests; execution.py: commits a plan as one change
deploy_rows.py  the rows that record stack deploys
digests.py    chooses the image digests of a deploy
endpoints.py  adapts service names to clusters that cannot give them stable addresses
expansions.py checks the variables that name others, or that have the name of a database's URL
free_ports.py assigns the node ports that a file leaves unspecified
fields.py     the field-level diff of a plan, for display
generated_secrets.py  lets every deploy write and mount the secrets that hold the values of settings
held_services.py  records that a deploy has left a held database as it is
moves.py      the domains and ports that move from one app to another
notes.py      notes on where Hivemind deviates from a file
older_mounts.py  the mounts in a cluster with nodes of an older version
outdated_jobs.py  warnings about separate jobs that keep an image which a deploy replaces
clones.py       what a clone of a stack may have
previews.py   adapts a stack's files for a pull request preview
removal.py    plans the deletion of a stack
second_writers.py  refuses plans that leave a volume with two writers by accident
secret_rows.py the secrets in which stacks and releases keep their own data
reverts.py    warnings about the domains, guards and manual changes that a deploy removes
route_guards.py  finds the route that serves a path, and compares guards
settings_store.py  reads and writes a stack's settings
layer_data.py      warnings about the databases and uploads that containers have outside their volumes
losses.py          warnings about the services and stack variables that other kinds of files take away
added_databases.py the password, volume and image of added databases; database_specs.py: their specs and URLs
settings_patch.py  the request that changes the settings
field_changes.py   resolves its patches and edits into stored settings; field_checks.py: refuses invalid ones
rollback_settings.py  what a rollback keeps of today's settings
pipeline_variables.py  stores the variables that a client writes into a stack's pipeline
variable_secrets.py  reads the secrets that variables name; variable_import.py: reads git variables of version 0.7.0
stack_jobs.py stops and starts a stack's scheduled jobs with the stack
stages.py     the changes that a deploy defers until its new services are healthy
submission.py commits the first changes of a stack's deploy together with its row
substitutions.py  keeps the values of secret variables out of specs
successors.py refuses to delete a serving service whose replacement could not start
takeovers.py  warnings about apps and jobs that leave their stack or Helm release
variable_access.py  decides whether a request may have the values of secret variables filled in
volume_policies.py  the replication and failover settings that a file requests for its volumes
unresolved.py refuses files with secret references for which their namespace has no value
wanted.py     the desired objects of a stack or manifests
"""
