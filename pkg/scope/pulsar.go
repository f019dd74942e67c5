package scope

import (
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Pulsar names topics on Pulsar, where a queue is a topic with a shared
// subscription: persistent://<tenant>/<namespace>/queue:<execution>:<route>,
// …/topic:<topic>, …/observer:<topic>@<id>, …/group:<topic>@<group> and …/jobs:<named queue>, with
// -dlq behind it for dead letters. No slash is in the last part, which Pulsar
// does not allow there. Retries wait in the queue itself.
//
// -partition- in a name is written -partition=, which no user's name has: Pulsar and its
// clients take a topic with the former for a part of another.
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

// Where names are on a Pulsar that was not told otherwise.
const (
	DefaultPulsarTenant    = "public"
	DefaultPulsarNamespace = "default"
)

// NewPulsar is the strategy for one namespace of Pulsar; "" is the default of
// each. Both are single tokens, without -partition-.
func NewPulsar(tenant, namespace string) (Pulsar, error) {
	if tenant == "" {
		tenant = DefaultPulsarTenant
	}
	if namespace == "" {
		namespace = DefaultPulsarNamespace
	}
	if space := tenant + "/" + namespace; strings.Contains(space, pulsarPartition) {
		return Pulsar{}, protocol.Errorf(protocol.CodeInvalidName, "%s has %s in it, so that Pulsar's client takes its topics for parts of others: use another namespace", quoted(space), pulsarPartition)
	}
	return Pulsar{prefix: "persistent://" + tenant + "/" + namespace + "/"}, firstError(CheckToken(tenant), CheckToken(namespace))
}

// Format implements Strategy.
func (p Pulsar) Format(n Name) (string, error) {
	if err := n.Check(); err != nil {
		return "", err
	}
	if n.Kind == KindListener {
		return "", unsupported(pulsarName, "raw subscriptions")
	}
	if n.DelayMs != 0 {
		return "", unsupported(pulsarName, "waiting retries")
	}
	local := pulsarLocal(n)
	if n.Dead {
		local += deadDash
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
		return observerMark + n.Topic + pulsarMember + n.Member
	case KindGroup:
		return pulsarGroup + n.Topic + pulsarMember + n.Member
	default:
		return pulsarTopic + n.Topic
	}
}

// Parse implements Strategy.
func (p Pulsar) Parse(name string) (Name, error) { return parse(p, pulsarName, name, p.read) }

func (p Pulsar) read(name string) Name {
	local := strings.ReplaceAll(strings.TrimPrefix(name, p.prefix), pulsarEscaped, pulsarPartition)
	local, dead := strings.CutSuffix(local, deadDash)
	n := pulsarRead(local)
	n.Dead = dead
	return n
}

func pulsarRead(local string) Name {
	kind, rest, _ := strings.Cut(local, ":")
	switch kind + ":" {
	case pulsarQueue:
		execution, route, _ := strings.Cut(rest, ":")
		return QueueName(execution, route)
	case pulsarTopic:
		return TopicName(rest)
	case pulsarJobs:
		return JobsName(rest)
	case pulsarGroup:
		n, _ := cutMember(KindGroup, rest, pulsarMember)
		return n
	default:
		n, _ := cutMember(KindObserver, rest, pulsarMember)
		return n
	}
}
