package staging

import (
	"errors"
	"strconv"
	"testing"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
)

func stampAt(sequence, previous uint64) clientwire.PublishStamp {
	return clientwire.PublishStamp{Producer: "p", Sequence: sequence, Previous: previous, ExpiresMs: 1}
}

func wantAdmit(t *testing.T, table *producerTable, stamp clientwire.PublishStamp, queue string, want error) {
	t.Helper()
	if got := table.admit(stamp, &publish.Route{Queue: queue}, 0); !errors.Is(got, want) {
		t.Fatalf("admit(%+v, %s) = %v, want %v", stamp, queue, got, want)
	}
}

func TestProducerTable_RetryableFailureRejectsSuccessors(t *testing.T) {
	t.Parallel()
	for code, want := range map[protocol.Code]error{
		protocol.CodeUnavailable:     &protocol.Error{Code: protocol.CodeUnavailable},
		protocol.CodeQuotaExceeded:   &protocol.Error{Code: protocol.CodeQuotaExceeded},
		protocol.CodeTimeout:         errSequenceGap,
		protocol.CodePayloadTooLarge: nil,
	} {
		var table producerTable
		wantAdmit(t, &table, stampAt(1, 0), "a", nil)
		wantAdmit(t, &table, stampAt(2, 0), "b", nil)
		table.fail(stampAt(1, 0), &publish.Route{Queue: "a"}, protocol.Errorf(code, "failed"))
		wantAdmit(t, &table, stampAt(3, 1), "a", want)
		wantAdmit(t, &table, stampAt(4, 3), "a", want)
		wantAdmit(t, &table, stampAt(5, 2), "b", nil)
		wantAdmit(t, &table, stampAt(6, 0), "a", nil)
		wantAdmit(t, &table, stampAt(7, 6), "a", nil)
	}
}

func TestProducerTable_AnyFailureEndsChain(t *testing.T) {
	t.Parallel()
	var table producerTable
	refused := stampAt(1, 0)
	refused.IsChained = true
	wantAdmit(t, &table, refused, "a", nil)
	table.fail(refused, &publish.Route{Queue: "a"}, protocol.Errorf(protocol.CodePayloadTooLarge, "too large"))
	wantAdmit(t, &table, stampAt(2, 1), "a", errSequenceGap)
	wantAdmit(t, &table, stampAt(3, 2), "a", errSequenceGap)
	wantAdmit(t, &table, stampAt(4, 0), "a", nil)
}

// The producer repeats such a publish without its id, so later publishes must not overtake it.
func TestProducerTable_RefusedGeneratedIDRejectsSuccessors(t *testing.T) {
	t.Parallel()
	var table producerTable
	wantAdmit(t, &table, stampAt(1, 0), "a", nil)
	table.fail(stampAt(1, 0), &publish.Route{Queue: "a"}, ledger.ErrNoPublishSlot)
	wantAdmit(t, &table, stampAt(2, 1), "a", errSequenceGap)
}

func TestProducerTable_EvictsOnlyIdleProducers(t *testing.T) {
	t.Parallel()
	var table producerTable
	wantAdmit(t, &table, stampAt(1, 0), "idle", nil)
	for i := range uint64(3 * maxProducers) {
		wantAdmit(t, &table, stampAt(1, 0), strconv.FormatUint(i, 10), nil)
		wantAdmit(t, &table, stampAt(i+1, i), "active", nil)
	}
	wantAdmit(t, &table, stampAt(2, 1), "idle", errSequenceGap)
}
