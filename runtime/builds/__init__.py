"""Builds images on nodes with a container engine, and stores them in the cluster's registry.

node_builder             builds on this node's engine, one image at a time
build_router             runs a build on any node; `remote_build` implements both ends of a remote build
placement                pure: chooses the node that builds an image
step_limits              pure: the CPU and memory limits of build steps
dockerfile_parser        pure: parses a Dockerfile for the images that it builds on
base_image_pulls         pulls the base images that the engine's builder cannot fetch itself
dockerignore             pure: which paths .dockerignore excludes from a build context
added_dockerfile         marks a Dockerfile that is in a context's archive but is not part of the context
context_staging          keeps a build's context on disk until a node reads it
buildkit_session_inputs  prepares the files, named contexts and credentials that BuildKit reads through its session
secret_protection        pure: masks build secrets in the log, and isolates the build cache by namespace
"""
