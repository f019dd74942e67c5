package driver_test

import (
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// Every capability has a value and a description, whether or not it is supported.
func TestCapabilities_ListDescribesEachCapability(t *testing.T) {
	all := driver.Capabilities{Durable: true, Retries: true, Delay: driver.DelayExact, DeadLetters: true, DelayedAdmin: true, FIFO: true, Priorities: true, Scheduling: true, Dedup: 1, UniqueKeys: true, SurvivesFailover: true, ExternalProducers: true, MaxName: 255, ReadyAdmin: true}
	none := driver.Capabilities{TopicsOnly: true, Delay: driver.DelayNone}.List()
	for i, has := range all.List() {
		if has.Name == "" || has.Value == "" || has.Text == "" || none[i].Value == has.Value || none[i].Text == "" || none[i].Name != has.Name {
			t.Errorf("got %+v when supported and %+v when not, want the same name, different values and descriptions", has, none[i])
		}
	}
}

func TestConfig_DecodeKeepsDefaults(t *testing.T) {
	t.Parallel()
	for options, want := range map[string]struct {
		url  string
		code protocol.Code
	}{"": {url: "default"}, `{"other": 1}`: {url: "default"}, `{"url": "set"}`: {url: "set"}, `{"url": 1}`: {"default", protocol.CodeInvalidArgs}} {
		got := struct {
			URL string `json:"url"`
		}{"default"}
		if err := (driver.Config{Options: []byte(options)}).Decode(&got); got.URL != want.url || protocol.CodeOf(err) != want.code {
			t.Errorf("%q: got %q, %v, want %+v", options, got.URL, err, want)
		}
	}
}

func TestCanPurgeDelayed_IgnoresMeshDelay(t *testing.T) {
	for delay, want := range map[driver.Delay]bool{driver.DelayExact: true, driver.DelayFixed: false} {
		if got := (driver.Capabilities{Delay: delay}).WithMeshDelay().CanPurgeDelayed(); got != want {
			t.Errorf("%v: got %t, want %t", delay, got, want)
		}
	}
}
