package ledger

import "github.com/waybill-mq/waybill/internal/wire/format"

// Require returns UNSUPPORTED if the mesh's format level does not allow f yet.
func (l *Ledger) Require(f format.Feature) error { return l.gate.Require(f) }

// Allows reports whether Require returns nil.
func (l *Ledger) Allows(f format.Feature) bool { return l.gate.Allows(f) }
