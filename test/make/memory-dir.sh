#!/bin/sh
# Usage: memory-dir.sh
#
# Creates a directory in memory and prints its path. The caller removes it. Prints nothing unless /dev/shm has 4 GiB free
# and permits programs, which excludes macOS and most containers.

free_kib=$(df -Pk /dev/shm 2>/dev/null | awk 'NR == 2 {print $4}')
[ "${free_kib:-0}" -ge $((4 << 20)) ] && ! grep -qs ' /dev/shm .*noexec' /proc/mounts || exit 0
mktemp -d /dev/shm/waybill-XXXXXX 2>/dev/null || true
