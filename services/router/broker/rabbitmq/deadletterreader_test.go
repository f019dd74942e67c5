//go:build !no_rabbitmq

package rabbitmq

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

func TestDeadLetterReader_KeepsNewFailureOfRemovedDeadLetter(t *testing.T) {
	r := &deadLetterReader{held: map[string]heldLetter{"1": {}}, seen: map[seenKey]firstCopy{}}
	check := func(tag string, failedAt int64, want bool) {
		t.Helper()
		d := &driver.Delivery{Message: &message.Message{}, Meta: message.Meta{LastFailure: failedAt}, Own: true, Tag: tag}
		if got := r.isDuplicate(d); got != want {
			t.Errorf("delivery %s: got duplicate = %v, want %v", tag, got, want)
		}
	}
	check("1", 10, false)
	check("2", 20, true)
	delete(r.held, "1")
	check("3", 10, true)
	check("4", 30, false)
}

func TestMinWindow_KeepsChannelsBelowLimit(t *testing.T) {
	for _, channelMax := range []uint16{32, 128, 2047, 65535} {
		windows := 0
		for held := 0; held < 1_000_000; windows++ { // large dead letters, for which the preferred window is 1
			held += int(max(1, minWindow(held, channelMax)))
		}
		if windows >= int(channelMax) {
			t.Errorf("got %d windows, want fewer than channel_max %d", windows, channelMax)
		}
	}
}
