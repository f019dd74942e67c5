package staging

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/x/frame"
)

func TestReceiptFrames_KeepProducersApartAndWithinTheLimit(t *testing.T) {
	t.Parallel()
	got, want := map[string][]string{}, map[string][]string{}
	sent := 0
	send := func(subject string, data []byte) {
		sent++
		if len(data) > frame.MaxPublishesSize {
			t.Errorf("got a frame of %d bytes, want at most %d", len(data), frame.MaxPublishesSize)
		}
		for r, err := range frame.Receipts(data) {
			if err != nil {
				t.Fatal(err)
			}
			got[subject] = append(got[subject], string(r.RequestID))
		}
	}
	var frames receiptFrames
	for i := range 200 {
		var p Publication
		p.Stamp.Producer = fmt.Sprint("inbox.", i%2)
		p.Reply = fmt.Sprint(p.Stamp.Producer, ".0-0-9.", i)
		frames.add(&p, []byte(strings.Repeat("x", 1000)), send)
		want[p.Stamp.Producer+".receipts"] = append(want[p.Stamp.Producer+".receipts"], strconv.Itoa(i))
		if i%100 == 99 {
			frames.flush(send)
		}
	}
	for subject := range want {
		if !slices.Equal(got[subject], want[subject]) {
			t.Errorf("%s: got receipts %v, want %v", subject, got[subject], want[subject])
		}
	}
	if sent != 8 || !frames.isEmpty() {
		t.Errorf("got %d frames, want 8 and none left", sent)
	}
}
