//go:build !darwin

package quota

// sysctlMemory returns 0: physical memory is read with sysctl only on macOS.
func sysctlMemory() int64 { return 0 }
