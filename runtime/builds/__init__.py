"""Builds images on nodes with a container engine, and stores them in the cluster's registry.

node      builds on this node's engine, one image at a time
gateway   builds on any node; `stream` has both ends of a build on another node
places    pure: on which node an image is built
shares    pure: what a step may use
base_images  pure: the images that a Dockerfile builds on
base_pulls   pulls the base images that the engine's builder cannot get itself
ignore_rules pure: which paths .dockerignore keeps out of a context
added_dockerfile  marks a Dockerfile that is in a context's archive, but not in the context
staging   keeps a build's context on disk until a node takes it
inputs    prepares the files, named contexts and credentials that BuildKit reads through its session
credentials  pure: keeps secrets from the log, and the layers made with them from other namespaces
"""
