"""Docker and Podman behind the interface of `runtime.engine.base`.

engine         `DockerEngine`, the implementation
images         pulls images, and looks them up in their registries
values         pure: converts between the types of `runtime.engine.base` and the API's documents; `image_values`: those
               of images
builds         builds images; `buildkit`, pure: the log of a build
build_session  serves BuildKit's calls for the context, secrets and registry tokens of a build; `grpc_server` and
               `protobuf` are its transport, `file_sync` sends `context_files`, and `ssh_agent` signs for steps
pushes         names images, and pushes them to a registry
placement      puts containers into the control group that keeps the node's reserve
step_cgroups   limits the steps of BuildKit, which takes no limits
caches         volumes that stay between the runs of pipelines
workspaces     runs commands of pipelines in containers that share a directory
holder         pure: the image of the containers that hold a replica's network namespace
errors         maps the API's errors to those of `runtime.engine.errors`
setups         pure: the restart policies, mounts and ports of other programs' containers
changes        the files in which a container differs from its image
volume_access  sets who may write to a volume
sub_paths      mounts a directory of a volume alone
networks       creates bridge networks for the overlay
logs           reads the lines of a container's log; `followed_log` recovers lines that the engine skips, and
               `json_file` reads the engine's files
exec           the streams and exit code of a command in a container; `exec_kill` kills one that exceeds its timeout
registry       looks up an image's digest, without a request that the registry counts as a pull
"""
