"""Volume archives: compressed, optionally encrypted tar streams.

archive.py           packs a volume's directory into a compressed tar archive, and unpacks it
xattrs.py            extended attributes of files, such as access control lists and file capabilities
fast_tar_headers.py  a fast encoder and decoder for the tar headers of ordinary files, byte-compatible with `tarfile`
key_derivation.py    derives encryption keys from passphrases with argon2id or scrypt, one at a time, and caches them
encryption.py        streaming encryption and decryption of archives with a passphrase
migration_comment.py encodes the migration records that travel with a backup
tar_reader.py        reads and unpacks an untrusted tar stream in constant memory
tar_writer.py        writes a directory as a tar stream, tolerating concurrent changes to its files
"""
