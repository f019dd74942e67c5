package triage

import "github.com/waybill-mq/waybill/pkg/protocol"

// ErrKeysHeld is the error of a redrive that refused every selected dead letter.
var ErrKeysHeld error = protocol.Errorf(protocol.CodeConflict, "nothing was redriven, because a pending message holds the unique key of each selected dead letter: redrive again when it has finished, or discard the dead letter")
