package driverutil

import (
	"testing"

	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

func TestIsPublisherHeader_DropsExternalSkipCount(t *testing.T) {
	for _, own := range []bool{false, true} {
		if got := IsPublisherHeader(clientwire.HeaderSkipped, "1", own); got != own {
			t.Errorf("a message with own %v: got %v, want %v", own, got, own)
		}
	}
}
