package natsserver

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/waybill-mq/waybill/internal/nats/filestore"
	"github.com/waybill-mq/waybill/internal/ops/upgrade"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// levelFile, in the store directory, holds a copy of the mesh's format level as a decimal number. The
// level in JetStream can be read only after NATS has started, which rewrites files.
const levelFile = "format-level"

// checkLevel returns the level that is recorded in dir, or 0 if there is none. It returns UNSUPPORTED if
// this build does not support that level. It changes no file.
func checkLevel(dir string) (format.Level, error) {
	file := filepath.Join(dir, levelFile)
	text, err := os.ReadFile(file)
	if errors.Is(err, os.ErrNotExist) {
		return 0, nil
	}
	if err != nil {
		return 0, fmt.Errorf("failed to read the format level of the data directory: %w", err)
	}
	level, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil {
		return 0, protocol.Errorf(protocol.CodeConflict, "%s does not contain a format level: delete the file, and start the version of Waybill that last used this data", file)
	}
	return format.Level(level), format.Current().Check("the data in "+dir, format.Level(level))
}

// writeLevel records level in dir, atomically and durably.
func writeLevel(dir string, level format.Level) error {
	return filestore.ReplaceFile(dir, levelFile, fmt.Appendf(nil, "%d\n", level))
}

// followLevel makes this server appear in `waybill mesh upgrade status`, and copies the mesh's format level
// to the store directory whenever it differs from the level that is recorded there.
func (s *Server) followLevel(o Options, recorded format.Level) (err error) {
	s.level, err = upgrade.Start(s.conn, upgrade.Options{
		Service: "nats", Instance: s.name, Version: o.Version, Gate: format.NewGate(format.Current()), Logger: o.Logger,
		Peers: func() []string { return member{s}.Membership().Members },
		OnLevel: func(level format.Level) {
			if level == recorded {
				return
			}
			if err := writeLevel(s.dir, level); err != nil {
				o.Logger.Warn("failed to record the format level in the data directory; retrying", "error", err)
				return
			}
			recorded = level
		},
		OnUnsupported: s.fail,
	})
	return err
}

// RecordLevel copies the mesh's format level to the store directory now, instead of at the next periodic read.
// It returns NOT_FOUND if there is no mesh, and UNSUPPORTED if this build does not support the level.
func (s *Server) RecordLevel(ctx context.Context) error { return s.level.Refresh(ctx) }
