"""The cluster's built-in image registry. Each image is stored on two nodes, and every node serves it on loopback.

blob_store        stores blobs by digest on this node's disk
digests           pure: blob digests and blob errors
manifests         pure: parses manifests to find an image's blobs
repository_paths  pure: maps image names to repository paths
cluster_store     cluster-wide storage: reads blobs and images from their nodes, and stores new ones on two nodes
blob_locations    pure: finds the nodes that have a blob
blob_readers      reads a blob from this node's disk or from other nodes
blob_upload       receives a blob from a container engine while streaming it to a second node
peer_blob_server  serves the blob requests of other nodes
distribution      the OCI distribution API, for engines that push and pull
messages          request and response types for that API, independent of the HTTP server
http              a small HTTP server for that API; `chunked_body`, pure: decodes large bodies in place
listener          the loopback listener, for this node's engine and for users
pull_source       tells this node's engine where to pull a cluster image from
maintenance       re-replicates images and collects garbage; `maintenance_plan`, pure: plans that work
"""
