package natsserver

import "github.com/waybill-mq/waybill/pkg/protocol"

// lock refuses every data directory, because the store relies on flock and on syncing directories.
func lock(string) (release func() error, err error) {
	return nil, protocol.Errorf(protocol.CodeUnsupported,
		"a Waybill server cannot run on Windows: run it on Linux, on macOS or in WSL, and connect to it from here")
}
