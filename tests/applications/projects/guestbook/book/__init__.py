"""A Django guestbook: visitors upload files, a worker computes their checksums, and a scheduler records ticks."""
