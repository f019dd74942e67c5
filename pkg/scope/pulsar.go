package scope

import (
	"cmp"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Pulsar is the naming Strategy for Pulsar, where a queue is a topic with a shared subscription.
// Each name starts with persistent://<tenant>/<namespace>/ and continues without slashes, which
// Pulsar does not allow there:
//
//	route           queue:<execution>:<route>
//	topic           topic:<topic>
//	observer        observer:<topic>@<id>
//	consumer group  group:<topic>@<group>
//	named queue     jobs:<name>
//
// An observer is a durable topic subscriber, and a named queue holds jobs.
//
// A dead-letter topic has the suffix -dlq. Delayed retries stay in the queue itself.
//
// Pulsar treats a topic that contains -partition- as a partition of another topic, so that string
// is escaped as -partition=, which no valid user name contains.
type Pulsar struct{ prefix string }

const (
	pulsarName      = "Pulsar"
	pulsarQueue     = "queue:"
	pulsarTopic     = "topic:"
	pulsarGroup     = "group:"
	pulsarJobs      = "jobs:"
	pulsarMember    = "@"
	pulsarPartition = "-partition-"
	pulsarEscaped   = "-partition="
)

// Pulsar's default tenant and namespace.
const (
	DefaultPulsarTenant    = "public"
	DefaultPulsarNamespace = "default"
)

// NewPulsar returns the strategy for a Pulsar namespace. Empty arguments select the defaults. Both
// must pass CheckToken and must not contain -partition-.
func NewPulsar(tenant, namespace string) (Pulsar, error) {
	tenant, namespace = cmp.Or(tenant, DefaultPulsarTenant), cmp.Or(namespace, DefaultPulsarNamespace)
	if space := tenant + "/" + namespace; strings.Contains(space, pulsarPartition) {
		return Pulsar{}, protocol.Errorf(protocol.CodeInvalidName, "%s contains %s, which Pulsar clients treat as a partition suffix: use another namespace", quoted(space), pulsarPartition)
	}
	return Pulsar{prefix: "persistent://" + tenant + "/" + namespace + "/"}, cmp.Or(CheckToken(tenant), CheckToken(namespace))
}

// Format returns the Pulsar topic for n. It returns UNSUPPORTED for a retry queue or a listener (a
// non-durable topic subscriber).
func (p Pulsar) Format(n Name) (string, error) {
	if err := n.Check(); err != nil {
		return "", err
	}
	if n.Kind == KindListener {
		return "", unsupported(pulsarName, "listeners")
	}
	if n.DelayMs != 0 {
		return "", unsupported(pulsarName, "delayed retries")
	}
	local := pulsarLocal(n)
	if n.Dead {
		local += dlqDashSuffix
	}
	return p.prefix + strings.ReplaceAll(local, pulsarPartition, pulsarEscaped), nil
}

func pulsarLocal(n Name) string {
	switch n.Kind {
	case KindQueue:
		return pulsarQueue + n.Execution + ":" + n.Route
	case KindJobs:
		return pulsarJobs + n.Route
	case KindObserver:
		return observerPrefix + n.Topic + pulsarMember + n.Member
	case KindGroup:
		return pulsarGroup + n.Topic + pulsarMember + n.Member
	default:
		return pulsarTopic + n.Topic
	}
}
