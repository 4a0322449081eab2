#!/bin/sh
set -e
settings=/data/gitea/conf/app.ini
mkdir -p /data/gitea/conf /data/git /data/ssh /run/sshd
[ -f /data/ssh/ssh_host_ed25519_key ] || ssh-keygen -q -t ed25519 -N '' -f /data/ssh/ssh_host_ed25519_key
if [ ! -f $settings ]; then
  printf '[database]\n[server]\nAPP_DATA_PATH = /data/gitea\n[repository]\nROOT = /data/git/repositories\n' >$settings
fi
# As upstream, the variables override the file at every start.
env | sed -n 's/^GITEA__database__//p' | while IFS='=' read -r key value; do
  sed -i -e "/^\[database\]/,/^\[/{/^$key *=/d}" -e "/^\[database\]/a $key = $value" $settings
done
chown 1000:1000 /data/git /data/gitea /data/gitea/conf $settings
exec "$@"
