package workers

import (
	"strconv"
	"strings"

	"github.com/waybill-mq/waybill/internal/wire"
)

// Inbox is the prefix of the reply subjects of a router's requests to workers. Workers see these
// subjects, so the inbox must differ from the one that receives the replies of services.
type Inbox string

// Reply identifies the request that a worker's reply belongs to.
type Reply struct {
	Worker string // qualified id
	// Shard is the shard that requested an in-flight report, and Requested is the clock time of that
	// request. Both are zero for a probe.
	Shard     string
	Requested int64
}

// Subject returns the reply subject for a request. NATS permits no other user than the worker's own
// to publish to it.
func (in Inbox) Subject(r Reply) string {
	subject := string(in) + "." + r.Worker
	if r.Shard != "" {
		subject += "." + r.Shard + "." + strconv.FormatInt(r.Requested, 10)
	}
	return wire.WorkerReplySubject(r.Worker, subject)
}

// Patterns returns the subjects to subscribe to, by endpoint name.
func (in Inbox) Patterns() map[string]string {
	return map[string]string{"worker-replies": string(in) + ".>", "user-worker-replies": wire.WorkerReplyPrefix + "*." + string(in) + ".>"}
}

// Parse reverses Subject. It reports false if the subject is malformed, or names a worker that does
// not belong to the user that published it.
func (in Inbox) Parse(subject string) (r Reply, ok bool) {
	_, rest, _ := strings.Cut(subject, string(in)+".")
	r.Worker, rest, _ = strings.Cut(rest, ".")
	r.Shard, rest, _ = strings.Cut(rest, ".")
	r.Requested, _ = strconv.ParseInt(rest, 10, 64) // the comparison below rejects an invalid number
	return r, in.Subject(r) == subject
}
