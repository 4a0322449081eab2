"""The cluster's own image registry: each image is on two nodes, and every node serves all of them on loopback.

blobs         stores blobs by digest on this node's disk
digests       pure: the digests of blobs, and their errors
manifests     pure: which blobs an image consists of
paths         pure: repository paths for the names of images
content       the blobs and images of the whole cluster: reads them from their nodes, and stores them on two
holders       pure: finds the nodes that have a blob
reading       a blob from this node's disk or from other nodes
incoming      receives a blob from an engine, while a second node writes it, too
server        answers the `content` of other nodes
distribution  the HTTP routes of a registry, for engines that push and pull
messages      their requests and responses, independent of the server that carries them
http          a small HTTP server for them; `chunked_body`, pure: decodes large bodies in place
door          listens on loopback, for this node's engine and for users
source        where this node's engine pulls an image of the cluster
upkeep        replaces lost copies and removes what nothing uses; `collection`, pure: decides that
"""
