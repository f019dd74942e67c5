package backup

import (
	"cmp"
	"encoding/json"
	"errors"
	"strconv"
	"strings"

	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// groupDigits is the length of the FIFO group's hash, which precedes the queue name in some keys.
const groupDigits = 16

var errUnknownKey = errors.New("unknown key")

// moveMetadata stores a metadata entry of an old ledger in the new ledgers that need it. A service that adds a kind of
// key must add it here. queues holds the queues of the old ledger.
func (c *converter) moveMetadata(service, key string, value []byte, queues map[string]ledger.QueueAudit) error {
	switch {
	case service == "dlq" && strings.HasPrefix(key, "task/"):
		return c.moveTask(key, value)
	case service != routerService:
		return errUnknownKey
	default:
		return c.moveRouterMetadata(key, value, queues)
	}
}

func (c *converter) moveRouterMetadata(key string, value []byte, queues map[string]ledger.QueueAudit) error {
	kind, rest, _ := strings.Cut(key, "/")
	queue := rest[strings.LastIndexByte(rest, '\n')+1:] // the IDs of a broker and a message may precede it
	q := queues[queue]
	switch kind {
	case "options", "paused", "bind", "missing", "cancelled", "retry-state", "drain", "end-jobs":
	case "route-rate": // its key is hashed like the name of a queue
	case "execution":
		queue = scope.ScopedName(rest, "")
	case "block", "diverted":
		queue = rest[min(groupDigits, len(rest)):]
	case "queue":
		if n := ledger.TotalIn(&q.Counters) - ledger.TotalOut(&q.Counters) - q.Owned; n > 0 {
			c.refuse("queue %s had messages or dead letters on a remote broker (%d): let its workers drain it, and redrive or discard its dead letters", queue, n)
		}
	case "divert": // the value holds keys of the old ledger
		c.refuse("queue %s was dead-lettering a FIFO group: wait a few seconds", rest[min(groupDigits, len(rest)):])
	case "migration":
		return c.checkMigration(&q, value)
	case "history":
		return c.history.AddDescriptor(value)
	case "expired":
		return c.moveExpiryHistory(value)
	case "route-options":
		return c.moveRouteOptions(key, value)
	case "change":
		if !wire.IsStage(rest) {
			queue = scope.JobsQueue(rest)
			break
		}
		fallthrough
	case "stage", "fences":
		c.putInAllRouters(key, value)
		return nil
	case "clean-stop", "rate-limits": // they name an earlier epoch
		return nil
	default:
		return errUnknownKey
	}
	c.ledgers.PutMetadata(c.ledgers.Target(routerService, queue), key, value)
	return nil
}

func (c *converter) putInAllRouters(key string, value []byte) {
	for _, name := range shardmap.Names(routerService, c.record.Services[routerService].Shards) {
		c.ledgers.PutMetadata(name, key, value)
	}
}

// checkMigration refuses a queue whose order depends on its migration segments, which hold keys of the old ledger.
func (c *converter) checkMigration(q *ledger.QueueAudit, value []byte) error {
	var segments []struct {
		Drained bool `json:"drained"`
	}
	err := json.Unmarshal(value, &segments)
	for i := range len(segments) - 1 {
		if !segments[i].Drained && q.Owned > 0 {
			c.refuse("queue %s had an unfinished migration between brokers: let its workers drain it", q.Name)
		}
	}
	return err
}

// moveExpiryHistory stores the history of an expired remote message in the next slot of its new shard.
func (c *converter) moveExpiryHistory(value []byte) error {
	const slots = 256
	var history wire.History
	if err := json.Unmarshal(value[min(len(protocol.MessageID{}), len(value)):], &history); err != nil {
		return err
	}
	target := c.ledgers.Target(routerService, history.Queue)
	c.ledgers.PutMetadata(target, "expired/"+strconv.Itoa(c.expirySlots[target]%slots), value)
	c.expirySlots[target]++
	return nil
}

// moveRouteOptions gives every shard the newest options that any shard had for a route.
func (c *converter) moveRouteOptions(key string, value []byte) error {
	var o wire.StoredOptions
	if err := json.Unmarshal(value, &o); err != nil {
		return err
	}
	if newest, found := c.routeOptions[key]; !found || o.UpdatedAt.After(newest) {
		c.routeOptions[key] = o.UpdatedAt
		c.putInAllRouters(key, value)
	}
	return nil
}

// moveTask refuses an unfinished task, because its cursor refers to the old ledgers.
func (c *converter) moveTask(key string, value []byte) error {
	var record struct {
		Task wire.Task `json:"task"`
	}
	if err := json.Unmarshal(value, &record); err != nil {
		return err
	}
	if t := &record.Task; !t.State.IsFinal() {
		c.refuse("the %s of %s was unfinished: let it finish, or run `waybill task cancel %s`", t.Kind, cmp.Or(t.Selector.Queue, "dead letters"), t.ID)
	}
	c.ledgers.PutMetadata(shardmap.Name("dlq", 0), key, value)
	return nil
}
