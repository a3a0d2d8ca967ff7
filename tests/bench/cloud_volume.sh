#!/usr/bin/env bash
# cloud_volume.sh MB_PER_SECOND COMMAND...
#
# Runs a command with TMPDIR on an ext4 disk that imitates an AWS gp3 volume: the given throughput, 3,000 operations per
# second and 1 ms per request. READ_AHEAD_FILE names the device's read-ahead setting. The data is kept in memory, and
# everything is mounted in a private namespace. Requires root, gcc and Debian's libfuse3-dev.
set -euo pipefail
if [ -z "${IN_MOUNT_NAMESPACE:-}" ]; then
  IN_MOUNT_NAMESPACE=1 exec unshare --mount "$0" "$@"
fi

megabytes_per_second=$1
shift

work=$(mktemp -d)
mount -t tmpfs -o size=14G tmpfs "$work"
mkdir "$work/fuse" "$work/disk"
truncate -s 14G "$work/backing"
mkfs.ext4 -q -E lazy_itable_init=0,lazy_journal_init=0 -N 200000 "$work/backing"

gcc -std=gnu23 -O2 "$(dirname "$0")/cloud_volume.c" $(pkg-config --cflags --libs fuse3) -o "$work/serve"
BACKING_FILE=$work/backing MB_PER_SECOND=$megabytes_per_second "$work/serve" -o max_threads=64 "$work/fuse"

device=$(losetup --find --show --direct-io=on "$work/fuse/disk")
trap 'umount "$work/disk"; losetup -d "$device"; umount -l "$work/fuse" "$work"; rmdir "$work"' EXIT
mount "$device" "$work/disk"

READ_AHEAD_FILE=/sys/block/$(basename "$device")/queue/read_ahead_kb TMPDIR=$work/disk "$@"
