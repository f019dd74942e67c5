package quota

import (
	"encoding/binary"
	"syscall"
)

// sysctlMemory returns the physical memory in bytes, or 0 if it is unknown.
func sysctlMemory() int64 {
	raw, err := syscall.Sysctl("hw.memsize")
	if err != nil {
		return 0
	}
	var value [8]byte // Sysctl drops a trailing zero byte
	copy(value[:], raw)
	return int64(binary.LittleEndian.Uint64(value[:]))
}
