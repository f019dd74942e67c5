//go:build integration

package polyglot_test

import (
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// checkUniqueKey checks the options and receipts of unique keys in a queue without a worker.
func checkUniqueKey(t *testing.T, d *driver, to object) {
	t.Helper()
	plain := object{"to": to, "data": "x"}
	keyed := with(plain, object{"unique_key": "schlüssel 1"})
	first, kept := d.must("publish", keyed), d.must("publish", with(keyed, object{"replace": false}))
	if first.Duplicate || first.KeyHeld || !kept.Duplicate || !kept.KeyHeld || kept.MessageID != first.MessageID {
		t.Errorf("got %s and %s, want the first message to hold the key", first, kept)
	}
	if last := d.must("publish", with(keyed, object{"replace": true})); last.Duplicate || last.Replaced != first.MessageID {
		t.Errorf("got %s, want a message that replaces %s", last, first.MessageID)
	}
	d.mustFail(protocol.CodeInvalidArgs, "publish", with(plain, object{"replace": true}))
	d.mustFail(protocol.CodeInvalidArgs, "publish", with(plain, object{"unique_key": "a\nb"}))
	d.mustFail(protocol.CodeInvalidArgs, "publish", with(plain, object{"unique_key": ""}))
	d.mustFail(protocol.CodeLimitExceeded, "publish", with(plain, object{"unique_key": strings.Repeat("ü", protocol.MaxUniqueKey/2+1)}))
	d.mustFail(protocol.CodeInvalidArgs, "publish", with(keyed, object{"to": object{"topic": "unique"}}))
}
