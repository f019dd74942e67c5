package quota

import (
	"cmp"
	"io/fs"
	"math"
	"os"
	"path"
	"runtime/debug"
	"strconv"
	"strings"
)

// heapPercent is the part of an operating system limit that the Go runtime may
// use. Exceeding such a limit is fatal, and the runtime's own limit is soft.
const heapPercent = 70

// MemoryLimit returns the bytes that the Go runtime of this process may use: the
// lower of GOMEMLIMIT and 70% of the lowest of the cgroup limit, the rlimits and
// physical memory. It returns 0 if none of them is known.
func MemoryLimit() int64 {
	soft := debug.SetMemoryLimit(-1)
	if soft == math.MaxInt64 {
		soft = 0
	}
	return lowest(soft, lowest(procLimit(os.DirFS("/")), sysctlMemory())/100*heapPercent)
}

// CacheSize returns the default size in bytes of one service's payload cache:
// 64 MiB, or 1/16 of the memory limit if that is less.
func CacheSize(memoryLimit int64) int64 { return lowest(64<<20, memoryLimit/16) }

// BodyBudget returns the bytes of HTTP request bodies that a gateway handles at a time: 64 MiB, or 1/32 of the memory
// limit if that is less. A node copies each body about ten times before it is stored.
func BodyBudget(memoryLimit int64) int64 { return lowest(64<<20, memoryLimit/32) }

// MemoryStoreSize returns the bytes that in-memory streams may occupy: a quarter of
// the memory limit, or 1 GiB if the limit is unknown.
func MemoryStoreSize(memoryLimit int64) int64 { return cmp.Or(memoryLimit/4, 1<<30) }

// procLimit returns the lowest memory limit that Linux reports under /proc and
// /sys, or 0 on other systems.
func procLimit(root fs.FS) int64 {
	// The runtime reserves about this much address space that it never uses.
	const reservedAddressSpace = 1280 << 20
	addressSpace := readNumber(root, "proc/self/limits", "Max address space")
	return lowest(
		readNumber(root, "proc/meminfo", "MemTotal:")<<10,
		readNumber(root, "proc/self/limits", "Max data size"),
		max(addressSpace-reservedAddressSpace, addressSpace/8),
		cgroupLimit(root),
	)
}

// cgroupLimit returns the lowest limit of the process's cgroup and its ancestors.
func cgroupLimit(root fs.FS) (limit int64) {
	groups, err := fs.ReadFile(root, "proc/self/cgroup")
	if err != nil {
		return 0
	}
	for line := range strings.Lines(string(groups)) {
		_, rest, _ := strings.Cut(strings.TrimSpace(line), ":")
		controllers, group, _ := strings.Cut(rest, ":")
		if controllers != "" && !strings.Contains(controllers, "memory") {
			continue
		}
		dir := path.Join("sys/fs/cgroup", controllers, path.Join("/", group))
		for ; dir != "sys/fs"; dir = path.Dir(dir) {
			for _, file := range []string{"memory.max", "memory.high", "memory.limit_in_bytes"} {
				limit = lowest(limit, readNumber(root, path.Join(dir, file), ""))
			}
		}
	}
	return limit
}

// readNumber returns the number that follows label in a file. It returns 0 if the
// file is unreadable or has a word such as "unlimited" there.
func readNumber(root fs.FS, file, label string) int64 {
	text, err := fs.ReadFile(root, file)
	_, rest, _ := strings.Cut(string(text), label)
	fields := strings.Fields(rest)
	if err != nil || len(fields) == 0 {
		return 0
	}
	n, err := strconv.ParseInt(fields[0], 10, 64)
	if err != nil {
		return 0
	}
	return n
}
