//go:build !no_artemis

package artemis

import (
	"bytes"
	"math"
	"strconv"
	"testing"

	"github.com/go-stomp/stomp/v3/frame"

	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

func TestFrameSize_BoundsEncodedFrame(t *testing.T) {
	t.Parallel()
	w := sample(driver.KindDeadLetter)
	w.Message.Headers["Escaped"] = []string{`a:b\c`}
	f := mustEncode(t, w)
	got := frameSize(f)
	f.Header.Set(frame.Receipt, "0123456789"+strconv.FormatUint(math.MaxUint64, 10))
	var encoded bytes.Buffer
	if err := frame.NewWriter(&encoded).Write(f); err != nil {
		t.Fatal(err)
	}
	if want := encoded.Len() + len("\n"); got != want || frameSize(f) != want {
		t.Errorf("got %d without and %d with the longest receipt, want %d", got, frameSize(f), want)
	}
}

// The mesh writes a lost message again under the same ID, which the broker must not drop.
func TestEncode_PublishHasNoDuplicateID(t *testing.T) {
	t.Parallel()
	w := sample(driver.KindPublish)
	w.IsKept = true
	if id, has := mustEncode(t, w).Header.Contains(headerDuplicateID); has {
		t.Errorf("got the duplicate ID %q, want none", id)
	}
}
