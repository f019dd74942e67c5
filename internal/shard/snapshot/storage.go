package snapshot

import (
	"context"
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// storageSeparator follows the digest of the storage ID in a snapshot that Bind has returned.
const storageSeparator = "."

// Bind returns the form of a snapshot that a client receives, which is valid only on the storage that nc is connected to.
// Another mesh uses the same ledger keys for other messages, and so does a mesh that was restored from a backup. An empty
// text stays empty. Bind returns UNAVAILABLE if it cannot read the mesh record.
func Bind(ctx context.Context, nc *nats.Conn, text string) (string, error) {
	if text == "" {
		return "", nil
	}
	prefix, err := storagePrefix(ctx, nc)
	if err != nil {
		return "", err
	}
	return prefix + text, nil
}

// CheckStorage returns INVALID_ARGS unless text is empty, or Bind has returned it on the storage that nc is connected to.
// It returns UNAVAILABLE if it cannot read the mesh record.
func CheckStorage(ctx context.Context, nc *nats.Conn, text string) error {
	if text == "" {
		return nil
	}
	prefix, err := storagePrefix(ctx, nc)
	if err == nil && !strings.HasPrefix(text, prefix) {
		return protocol.Errorf(protocol.CodeInvalidArgs, "the snapshot is from another mesh or from before a restore, and nothing was changed: repeat the dry run on this mesh, and send its snapshot")
	}
	return err
}

func storagePrefix(ctx context.Context, nc *nats.Conn) (string, error) {
	record, err := layout.Read(ctx, nc)
	if err != nil {
		return "", protocol.Errorf(protocol.CodeUnavailable, "failed to identify the mesh for a snapshot, and nothing was changed: %v; repeat the request", err)
	}
	storage, err := digest(record.StorageID)
	return storage + storageSeparator, err
}
