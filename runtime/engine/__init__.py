"""Container engines behind one interface.

base          the interface, `Engine`, and the types of its arguments and results; `errors` has its errors
image_build   the options and events of builds
docker/       Docker (and Podman) behind that interface
docker_api/   the client of Docker's HTTP API
process/      the embedded engine: tasks as supervised processes, for machines without a container engine
registry_login  logins to image registries, and which of them an image needs
registry_client  reads manifests, blobs and tags from registries; `registry_challenge`, pure: their auth challenges
registry_access  connects to a registry with the trust that the engine has for it
access        sets who may write to a volume; `sub_directories` creates directories in it
select        chooses and opens the node's engine
reserve       limits all containers together, to keep memory and process ids for the node; `cgroups`: control groups
env_file      variables with secret values
image_facts   the volumes and ports that an image declares, also from its registry
image_store   finds the directory of the engine's images
emulation     the foreign architectures that this machine can emulate
log_notices   notices in a log that say where lines are missing
"""
