package wire_test

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
)

func TestAllShards_CountsEachShardOnce(t *testing.T) {
	for name, c := range map[string]struct {
		replies [][]string
		missing int
		all     bool
	}{
		"no reply":             {},
		"disjoint":             {replies: [][]string{{"a"}, {"b", "c"}}, all: true},
		"overlap":              {replies: [][]string{{"a", "b"}, {"b", "c"}}, all: true},
		"gap":                  {replies: [][]string{{"a"}, nil}, missing: 2},
		"overlap hiding a gap": {replies: [][]string{{"a", "b"}, {"b"}}, missing: 1},
	} {
		pages := make([]wire.BrokersPage, len(c.replies))
		for i, shards := range c.replies {
			pages[i].Shards, pages[i].Total = shards, 3
		}
		missing, _ := wire.MissingShards(pages)
		if all := wire.AllShards(pages); missing != c.missing || all != c.all {
			t.Errorf("%s: got %d missing and AllShards %t, want %d and %t", name, missing, all, c.missing, c.all)
		}
	}
}
