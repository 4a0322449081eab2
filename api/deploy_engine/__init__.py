"""The deploy engine: deploys Compose projects, Kubernetes manifests and Helm releases, each as one atomic change.

changes.py                    the operations that turn the current stack into the desired one
checkpoints.py                records the state that a stack deploy replaces; restoring.py: plans the rollback to it
ciphertext.py                 detects values that are still encrypted with SOPS
decrypted.py                  the values that a client has decrypted, which a deploy treats as secret variables
render/                       the pure function from files and settings to objects; rendering.py: reads the renderer's
                              inputs
content_versions.py           the versions of the secrets and config files that hold the contents of a stack's files
spec_equivalence.py           keeps containers running whose desired spec is equivalent but written differently
deploying.py                  plans the changes for a stack or manifests; execution.py: commits a plan atomically
deploy_records.py             the rows that record stack deploys
image_digests.py              chooses the image digests of a deploy
networking_downgrade.py       adapts service names to clusters that cannot give them stable addresses
variable_validation.py        checks variables that refer to other variables or clash with a database's URL variable
free_ports.py                 assigns the node ports that a file leaves unspecified
field_diff.py                 the field-level diff of a plan, for display
generated_secrets.py          lets every deploy write and mount the secrets that Hivemind generates from stack settings
held_services.py              records that a deploy has skipped a database that is protected from changes
route_and_port_moves.py       the domains and ports that move from one app to another
notes.py                      notes on where Hivemind deviates from a file
mount_downgrade.py            adapts mounts for a cluster that has nodes of an older version
job_mount_versions.py         the secret and config versions of scheduled jobs in a rollback
old_copies.py                 checks a plan for host paths whose live data is in a volume
outdated_jobs.py              warns about standalone jobs that still use an image that a deploy replaces
clone_isolation.py            the restrictions on a clone of a stack
previews.py                   adapts a stack's files for a pull request preview
stack_removal.py              plans the deletion of a stack
second_writers.py             rejects plans that accidentally give a volume two writers
secret_rows.py                the secrets in which stacks and releases store their own data
revert_warnings.py            warns about the domains, access restrictions and manual changes that a deploy removes
route_guards.py               finds the proxy route that serves a path, and compares the access restrictions of routes
settings_store.py             reads and writes a stack's settings
writable_layer_data.py        warns about databases and uploads that containers keep outside their volumes
loss_warnings.py              warns about services and variables that a stack loses by switching to another file format
added_databases.py            the password, volume and image of add-on databases; database_specs.py: their specs and
                              URLs
settings_patch.py             the request body that changes a stack's settings
settings_patch_resolution.py  turns the patches and edits in that body into stored settings;
                              settings_patch_validation.py: validates them
rollback_settings.py          which of the current settings a rollback keeps
pipeline_variables.py         stores the variables that a client writes into a stack's pipeline
variable_secrets.py           reads the secrets that variables refer to; legacy_variable_import.py: imports 0.7.0's Git
                              variables
stack_jobs.py                 stops and starts a stack's scheduled jobs with the stack
moved_homes.py                makes a rollback follow the folders that were moved on their node
pauses.py                     the paused services that a deploy keeps or resumes
stages.py                     the changes that a deploy defers until its new services are healthy
submission.py                 commits the first changes of a stack deploy together with its record
secret_substitution.py        keeps the values of secret variables out of specs
replacement_checks.py         refuses to delete a serving service whose replacement could not start
ownership_warnings.py         warns about apps and jobs that leave their stack or Helm release
secret_variable_access.py     decides whether secret variables may be filled in for a request
volume_policies.py            the replication and failover settings that a file requests for its volumes
missing_secrets.py            rejects files that refer to secrets that their namespace lacks
desired_state.py              the objects that a stack's files or Kubernetes manifests declare
"""
