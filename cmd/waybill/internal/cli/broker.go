package cli

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router"
)

type brokerCmd struct {
	Ls           brokerLsCmd           `cmd:"" help:"List brokers with their version, state and backlog."`
	Drain        brokerDrainCmd        `cmd:"" help:"Stop sending new messages to a broker."`
	Retire       brokerRetireCmd       `cmd:"" help:"Stop using a broker that has been drained and is empty."`
	Capabilities brokerCapabilitiesCmd `cmd:"" help:"List the features that each broker supports."`
}

type brokerLsCmd struct {
	watchFlags
}

func (c *brokerLsCmd) Run(a *app) error { return c.watchFlags.run(a, c.list) }

func (*brokerLsCmd) list(a *app) error {
	all, err := request(a, admin.Brokers, true)
	if err != nil {
		return err
	}
	return a.show(all, func() {
		g := newGrid("BROKER", "KIND", "VERSION", "STATE", "READY", "DELAYED", "IN FLIGHT", "DEAD", "ROUTES", "UNAVAILABLE", "ADDRESS")
		for i := range all {
			b := &all[i]
			ready, delayed, inFlight, dead := any("-"), any("-"), any("-"), any("-")
			if b.Counted {
				ready, delayed, inFlight, dead = b.Ready, b.Delayed, b.InFlight, b.Dead
			}
			g.row(b.Name, b.Kind, orDash(b.Version), stateOf(b), ready, delayed, inFlight, dead, orDash(abbreviateList(b.Routes)), unavailableSince(b), orDash(b.Address))
		}
		g.write(a.stdout)
		for i := range all {
			if all[i].UnavailableReason != "" {
				a.printf("%s: %s", all[i].Name, printable(all[i].UnavailableReason))
			}
			if all[i].Missing > 0 {
				a.printf("%s: retirement is blocked by %s (see `waybill mesh reconcile`)", all[i].Name, plural(all[i].Missing, "missing message", "missing messages"))
			}
			for _, text := range all[i].Warnings {
				a.printf("warning: %s: %s", all[i].Name, printable(text))
			}
		}
	})
}

func stateOf(b *wire.BrokerInfo) string {
	if b.Replaced {
		return string(b.State) + ", replaced"
	}
	return string(b.State)
}

func unavailableSince(b *wire.BrokerInfo) string {
	switch {
	case b.UnavailableReason == "":
		return "-"
	case b.Since.IsZero():
		return "yes"
	}
	return ago(b.Since)
}

func orDash(text string) string { return cmp.Or(text, "-") }

type brokerDrainCmd struct {
	Broker string `arg:"" help:"Name of the broker to drain, as written in the configuration."`
}

func (c *brokerDrainCmd) Run(a *app) error {
	return changeBroker(a, c.Broker, wire.BrokerDraining, nil)
}

type brokerRetireCmd struct {
	Broker string `arg:"" help:"Broker name, as listed by broker ls."`
	Force  bool   `help:"Retire the broker even if it is unavailable or not empty, abandoning the messages on it. The mesh writes those of runs again."`

	confirmFlag
}

func (c *brokerRetireCmd) Run(a *app) error {
	if !c.Force {
		return changeBroker(a, c.Broker, wire.BrokerRetired, nil)
	}
	return changeBroker(a, c.Broker, wire.BrokerRetired, &c.confirmFlag)
}

// changeBroker sets a broker's state in the configuration. If abandon is not nil, it also abandons
// the messages on the broker once the user has confirmed that. A broker that the configuration has
// replaced with another drains automatically, so abandoning it is the only change allowed.
func changeBroker(a *app, name string, state wire.BrokerState, abandon *confirmFlag) error {
	all, err := request(a, admin.Brokers, false)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(all, func(b wire.BrokerInfo) bool { return b.Name == name })
	edit := wire.ConfigEdit{Change: json.RawMessage("{}"), Actor: actorName()}
	switch {
	case i < 0:
		return protocol.Errorf(protocol.CodeNotFound, "unknown broker %.64q\n  next: list brokers with %s", name, a.command("broker ls"))
	case !all[i].Replaced && name == all[i].Kind:
		return protocol.Errorf(protocol.CodeInvalidArgs, "%s is the default adapter: to drain and retire it, configure another adapter with waybill config apply", name)
	case all[i].Replaced && abandon == nil:
		return protocol.Errorf(protocol.CodeConflict, "%s was replaced in the configuration and is already draining; it is retired when empty, or immediately with --force", name)
	case all[i].Replaced:
	case state == wire.BrokerDraining && len(all[i].Routes) > 0:
		return protocol.Errorf(protocol.CodeConflict, "cannot drain %s while routes in the configuration assign queues to it: %s\n  next: change or remove these routes with waybill config apply", name, abbreviateList(all[i].Routes))
	default:
		if edit.Change, err = json.Marshal(map[string]any{"brokers": map[string]any{name: map[string]any{"state": state}}}); err != nil {
			return err
		}
	}
	if abandon != nil {
		if err := abandon.confirm(a, deletion{action: "Retire broker " + name + " and abandon its messages"}); err != nil {
			return err
		}
		edit.Abandon = []string{name}
	}
	return callAndShow(a, wire.OpConfigEdit, edit, func(a *app, edited *wire.ConfigEditReply) {
		for _, text := range edited.Warnings {
			a.hintf("%s", text)
		}
		a.printf("%s is %s (revision %d)", name, state, edited.Revision)
	})
}

type brokerCapabilitiesCmd struct {
	Broker string `arg:"" optional:"" help:"Broker to show. Default all."`
}

func (c *brokerCapabilitiesCmd) Run(a *app) error {
	brokers, err := c.selectBrokers()
	if err != nil {
		return err
	}
	return a.show(brokers, func() {
		g := newGrid("BROKER", "CAPABILITY", "VALUE", "DESCRIPTION")
		for _, b := range brokers {
			for _, capability := range b.Capabilities {
				g.row(b.Name, capability.Name, capability.Value, capability.Text)
			}
		}
		g.write(a.stdout)
	})
}

func (c *brokerCapabilitiesCmd) selectBrokers() ([]router.KnownBroker, error) {
	known := router.KnownBrokers()
	if c.Broker == "" {
		return known, nil
	}
	names := make([]string, 0, len(known))
	for _, b := range known {
		if b.Name == c.Broker {
			return []router.KnownBroker{b}, nil
		}
		names = append(names, b.Name)
	}
	return nil, protocol.Errorf(protocol.CodeNotFound, "unknown broker %.64q: this build supports %s", c.Broker, strings.Join(names, ", "))
}
