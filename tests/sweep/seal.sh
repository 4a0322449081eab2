#!/bin/sh
# Seals a lab host whose engine does not run yet. Run on the host. Arguments: FOLDER ADDRESS KEPT...
# The host gets a root file system in memory. Of this machine's files it keeps /usr and the directories KEPT, all
# read-only, and its own disks and logs in FOLDER. Its cable is replaced by a bridge without ports, which has ADDRESS.
set -e
folder=$1 address=$2 root=$1/root
shift 2
[ "$(cat /proc/1/comm)" = tini ] && [ "$(hostname)" = "$(basename "$folder")" ] || { echo "not a lab host" >&2; exit 1; }

ip link del eth0
ip link add eth0 type bridge
ip addr add "$address/24" dev eth0
ip link set eth0 up

mkdir "$root"
mount -t tmpfs -o mode=755,size=2g sealed "$root"
cd "$root"
mkdir -p dev/pts dev/shm etc mnt root tmp var/tmp
chmod 1777 tmp var/tmp dev/shm
for kept in /usr /bin /sbin /lib /lib64 "$@"; do
  if [ -L "$kept" ]; then
    cp -P "$kept" ".$kept"
  elif [ -d "$kept" ]; then
    mkdir -p ".$kept"
    mount --bind "$kept" ".$kept"
    mount -o remount,bind,ro ".$kept"
  fi
done
for own in /proc /sys /run /var/lib/docker /var/lib/containerd "$folder/log"; do
  mkdir -p ".$own"
  mount --rbind "$own" ".$own"
done
ln -s ../run var/run
for copied in alternatives group ld.so.cache passwd protocols services; do
  [ ! -e "/etc/$copied" ] || cp -a "/etc/$copied" etc
done
echo "127.0.0.1 localhost $(hostname)" > etc/hosts
# Nothing listens there, so every look-up fails at once.
echo "nameserver $address" > etc/resolv.conf
for device in full null random tty urandom zero; do
  cp -a "/dev/$device" dev
done
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx
ln -s /proc/self/fd dev/fd
ln -s fd/0 dev/stdin
ln -s fd/1 dev/stdout
ln -s fd/2 dev/stderr
pivot_root . mnt
umount -l /mnt
