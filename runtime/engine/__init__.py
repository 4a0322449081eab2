"""Container engines behind one interface.

base                 the `Engine` interface and its argument and result types; `errors` has its exceptions
image_build          the options and events of image builds
docker/              the implementation for Docker and Podman
docker_api/          the client for Docker's HTTP API
process/             the process engine, which runs tasks as supervised processes on machines without a container
                     engine
registry_login       image registry credentials, and choosing the right ones for an image
registry_client      reads manifests, blobs and tags from registries; `registry_challenge` parses their auth challenges
registry_connection  connects to a registry with the same TLS trust settings as the engine
volume_permissions   sets a volume's ownership and permissions; `sub_directories` creates directories in a volume
select               chooses and opens the node's engine
system_reserve       caps all containers together, reserving memory and pids for the node; `cgroups` accesses control
                     groups
process_trees        measures the CPU and memory of containers without cgroups, by summing their processes
env_file             environment variables with secret values
image_metadata       the volumes and ports that an image declares, read locally or from its registry
image_storage_path   finds the directory in which the engine stores images
emulation            the foreign CPU architectures that this machine can emulate
log_notices          the notices that mark missing lines in a container's log
"""
