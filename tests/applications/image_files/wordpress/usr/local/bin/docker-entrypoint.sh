#!/bin/sh
set -e
if [ ! -e index.php ]; then
  # Debian links to files of other packages, and to a CA bundle that only its installation scripts create.
  mkdir -p /etc/ssl/certs && touch /etc/ssl/certs/ca-certificates.crt
  cp -rL /usr/share/wordpress/. .
  chown -R 33:33 .
fi
rm -f /run/apache2.pid
exec "$@"
