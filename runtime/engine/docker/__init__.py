"""Docker and Podman behind the interface of `runtime.engine.base`.

engine               `DockerEngine`, the implementation
images               pulls images, and looks them up in their registries
json_conversion      converts between the types of `runtime.engine.base` and Docker's JSON; `image_conversion` converts
                     images
builds               builds images; `buildkit_log` formats a build's log
build_session        serves BuildKit's calls for a build's context, secrets and registry tokens; `grpc_server` and
                     `protobuf` are its transport, `file_sync` sends the files that `build_context_files` indexes, and
                     `ssh_agent` is the SSH agent for build steps
session_tunnel       opens a session's connection, as a gRPC call or with `POST /session`
pushes               tags images, and pushes them to a registry
cgroup_placement     puts containers into the parent cgroup that protects the node's reserved memory and pids
build_step_cgroups   limits BuildKit's steps through cgroups, since BuildKit accepts no limits
pipeline_caches      cache volumes that persist between pipeline runs
pipeline_workspaces  runs pipeline commands in containers that share a directory
pause_image          generates the image of the pause containers that hold a replica's network namespace
missed_exits         detects the exits that Docker misses while containerd is down
forgotten_containers finds containers that still write to a directory, although Docker no longer lists them
errors               maps the API's errors to those of `runtime.engine.errors`
foreign_containers   parses the restart policies, mounts and ports of containers that other programs created
changed_files        lists the files in which a container differs from its image
volume_permissions   sets a volume's ownership and permissions
sub_paths            mounts a single subdirectory of a volume
networks             creates bridge networks for the overlay
logs                 reads a container's log; `followed_log` recovers lines that the engine skips, and `json_file_logs`
                     reads the engine's log files
exec                 the streams and exit code of a command in a container; `exec_kill` kills a command that times out
exec_start           starts a command, and waits while its container is frozen
registry_digest      looks up an image's digest, without a request that the registry counts as a pull
"""
