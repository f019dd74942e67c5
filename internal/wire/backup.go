package wire

import "github.com/waybill-mq/waybill/pkg/x/clientwire"

// Subjects of the command waybill backup. The registry serves them. Their replies are internal to that
// command and may change with the format of the backup file.
const (
	// SubjectBackupBegin takes a BackupRequest and returns the stream positions to copy.
	SubjectBackupBegin = clientwire.Prefix + "registry.backup.begin"
	// SubjectBackupRead returns a batch of one stream's stored messages.
	SubjectBackupRead = clientwire.Prefix + "registry.backup.read"
)

// BackupRequest begins a backup.
type BackupRequest struct {
	Actor string `json:"actor,omitempty"` // self-reported name of the operator, for the audit log
}
