package triage

import "github.com/waybill-mq/waybill/pkg/protocol"

// ErrRedriveRefused is the error of a redrive that refused every selected dead letter.
var ErrRedriveRefused error = protocol.Errorf(protocol.CodeConflict, "nothing was redriven, because each selected dead letter was skipped or its execution has expired (`waybill dlq ls` marks both as skipped), or a pending message holds its unique key: a skip is final, so rerun the execution; for a key, redrive again when its holder has finished")
