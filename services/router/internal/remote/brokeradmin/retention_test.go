package brokeradmin

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

func TestSelectExpired_IgnoresAgeOfUndatedDeadLetters(t *testing.T) {
	for undated, want := range map[bool]int{false: 1, true: 0} {
		m := &driver.StoredMessage{Message: &message.Message{PublishedAt: 1}, Undated: undated}
		if got := selectExpired([]retained{retainedOf(m)}, shardhost.DLQExpireRequest{Before: 2}); len(got) != want {
			t.Errorf("undated = %v: got %d expired dead letters, want %d", undated, len(got), want)
		}
	}
}
