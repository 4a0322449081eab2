#!/bin/sh
# The first process of a machine with a Debian of its own. It runs in new mount, uts, ipc, pid and cgroup namespaces,
# mounts what a kernel and an initrd would, and becomes systemd.
# Arguments: NAME ROOT MOUNTS, where MOUNTS has words folder=options for /sys/fs/cgroup.
set -e
name=$1 root=$2 mounts=$3

hostname "$name"
mount -t proc proc "$root/proc"
mount -t sysfs sysfs "$root/sys"
if [ "$mounts" = "=v2" ]; then
  mount -t cgroup2 cgroup2 "$root/sys/fs/cgroup"
else
  mount -t tmpfs -o mode=755 cgroup "$root/sys/fs/cgroup"
  for mount in $mounts; do
    folder=$root/sys/fs/cgroup/${mount%%=*} options=${mount#*=}
    mkdir "$folder"
    case $options in
    v2) mount -t cgroup2 cgroup2 "$folder" ;;
    *) mount -t cgroup -o "$options" cgroup "$folder" ;;
    esac
  done
fi
mount -t tmpfs -o mode=755 run "$root/run"
mount -t tmpfs -o mode=755 dev "$root/dev"
for device in null zero full random urandom tty fuse; do
  [ -e "/dev/$device" ] || continue
  touch "$root/dev/$device"
  mount --bind "/dev/$device" "$root/dev/$device"
done
mkdir "$root/dev/pts" "$root/dev/shm"
mount -t devpts -o newinstance,ptmxmode=0666,mode=620 devpts "$root/dev/pts"
ln -s pts/ptmx "$root/dev/ptmx"
ln -s /proc/self/fd "$root/dev/fd"
mount -t tmpfs shm "$root/dev/shm"
# Each boot has an id of its own.
cat /proc/sys/kernel/random/uuid >"$root/run/boot_id"
mount --bind "$root/run/boot_id" "$root/proc/sys/kernel/random/boot_id"
cd "$root"
pivot_root . mnt
umount -l /mnt
# systemd does this on machines, but not in containers.
mount --make-rshared /
exec env -i container=lab PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin /sbin/init
