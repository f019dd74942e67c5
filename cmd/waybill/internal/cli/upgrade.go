package cli

import (
	"cmp"
	"fmt"
	"strconv"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

type upgradeCmd struct {
	Status   upgradeStatusCmd   `cmd:"" help:"Show the versions and the pending features."`
	Finalize upgradeFinalizeCmd `cmd:"" help:"Enable new features and end the rollback period."`
}

type upgradeStatusCmd struct{}

func (*upgradeStatusCmd) Run(a *app) error {
	return callAndShow(a, wire.OpUpgradeStatus, protocol.Empty{}, printUpgrade)
}

func printUpgrade(a *app, s *wire.UpgradeStatus) {
	a.printf("the mesh is at format level %d\n", s.Level)
	instances := newGrid("SERVICE", "INSTANCE", "VERSION", "LEVEL", "SUPPORTS")
	for _, i := range s.Instances {
		if i.Unresponsive {
			instances.row(i.Service, i.Instance, "no reply", "-", "-")
			continue
		}
		supports := strconv.Itoa(i.NewestLevel)
		if i.OldestLevel < i.NewestLevel {
			supports = fmt.Sprintf("%d to %d", i.OldestLevel, i.NewestLevel)
		}
		instances.row(i.Service, i.Instance, cmp.Or(i.Version, "-"), strconv.Itoa(i.Level), supports)
	}
	instances.write(a.stdout)
	a.printf("")
	for _, f := range s.Pending {
		a.printf("not enabled until level %d: %s (%s)", f.Level, printable(f.Name), printable(f.Summary))
	}
	for _, blocker := range s.Blockers {
		a.printf("blocked: %s", printable(blocker))
	}
	a.printf("next: %s", printable(s.Next))
}

type upgradeFinalizeCmd struct{}

func (*upgradeFinalizeCmd) Run(a *app) error {
	return callAndShow(a, wire.OpUpgradeFinalize, wire.FinalizeRequest{Actor: actorName()}, func(a *app, r *wire.FinalizeReply) {
		if r.Level == r.PreviousLevel {
			a.printf("nothing to finalize: the mesh is at format level %d, and no running instance supports a higher one", r.Level)
		} else {
			a.printf("raised the format level from %d to %d; versions that do not support it can no longer start", r.PreviousLevel, r.Level)
		}
	})
}
