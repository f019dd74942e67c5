package ledger

import "github.com/waybill-mq/waybill/internal/wire/format"

// Require returns UNSUPPORTED unless the mesh's format level permits a feature.
func (l *Ledger) Require(f format.Feature) error { return l.gate.Require(f) }
