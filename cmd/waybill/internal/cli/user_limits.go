package cli

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/typed"
)

type userLimitsCmd struct {
	Name   string   `arg:"" help:"Name of the user."`
	Limits []string `arg:"" optional:"" sep:"none" help:"New values as LIMIT=N, where 0 restores the default. The limits are connections, workers, subscriptions, functions, observers, queues, routes and in_flight_mib."`
}

func (c *userLimitsCmd) Run(a *app) error {
	u, err := c.apply(a)
	if err != nil {
		return err
	}
	g := newGrid("LIMIT", "VALUE")
	for _, limit := range slices.Sorted(maps.Keys(u.Limits)) {
		g.row(limit, u.Limits[limit])
	}
	return a.showGrid(u, g, fmt.Sprintf("user %s has the role %s, which has no limits", u.Name, u.Role))
}

// apply stores the new values, if there are any, and returns the user.
func (c *userLimitsCmd) apply(a *app) (*wire.User, error) {
	if len(c.Limits) == 0 {
		return a.findUser(c.Name)
	}
	limits, err := parseLimits(c.Limits)
	if err != nil {
		return nil, err
	}
	u, err := call(a, wire.OpUserLimits, wire.UserLimitsRequest{Name: c.Name, Limits: limits})
	if _, changed := limits[wire.LimitInFlightMiB]; changed && err == nil {
		a.hintf("%s applies to a running worker once it registers again; restart the user's workers to apply it now", wire.LimitInFlightMiB)
	}
	return &u, err
}

// parseLimits parses arguments of the form LIMIT=N. It does not check the names of the limits.
func parseLimits(args []string) (wire.Limits, error) {
	limits := wire.Limits{}
	for _, arg := range args {
		name, text, _ := strings.Cut(arg, "=")
		value, err := typed.ParseInt(text)
		if _, repeated := limits[wire.Limit(name)]; err != nil || repeated {
			return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid limit %.64q: give each limit once, as LIMIT=N, such as workers=5000", arg)
		}
		limits[wire.Limit(name)] = int(value)
	}
	return limits, nil
}
