package access

import (
	"cmp"
	"maps"
	"slices"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

var defaultLimits = wire.Limits{
	wire.LimitConnections:   500,
	wire.LimitWorkers:       1000,
	wire.LimitSubscriptions: 10000,
	wire.LimitFunctions:     50000,
	wire.LimitObservers:     1000,
	wire.LimitQueues:        2000,
	wire.LimitRoutes:        10000,
	wire.LimitInFlightMiB:   32,
}

// maxLimit is the highest value of any limit.
const maxLimit = 1_000_000

// isLimited reports whether limits apply to a role. An admin could raise its own limits.
func isLimited(role wire.Role) bool { return role != admin && role != wire.RoleService }

// LimitOf returns the value of one of the user's limits, or 0 if the user's role has no limits.
func LimitOf(u *wire.User, limit wire.Limit) int {
	if !isLimited(u.Role) {
		return 0
	}
	return cmp.Or(u.Limits[limit], defaultLimits[limit])
}

// LimitsOf returns the values of all the user's limits, or nil if the user's role has no limits.
func LimitsOf(u *wire.User) wire.Limits {
	if !isLimited(u.Role) {
		return nil
	}
	all := wire.Limits{}
	for limit := range defaultLimits {
		all[limit] = LimitOf(u, limit)
	}
	return all
}

// CheckLimit returns LIMIT_EXCEEDED if a change of the user's usage from before to after exceeds a
// limit. Usage that does not grow is accepted, so a user above a lowered limit can keep what it has.
func CheckLimit(u *wire.User, limit wire.Limit, before, after int) error {
	value := LimitOf(u, limit)
	if value == 0 || after <= max(value, before) {
		return nil
	}
	return protocol.Errorf(protocol.CodeLimitExceeded,
		"user %s would have %d %s, but its limit is %d: use fewer, or have an admin run `waybill user limits %[1]s %[3]s=N`",
		u.Name, after, limit, value)
}

func validateLimits(u *wire.User) error {
	if len(u.Limits) > 0 && !isLimited(u.Role) {
		return protocol.Errorf(protocol.CodeInvalidArgs, "the role %s has no limits: set none, or choose another role", u.Role)
	}
	for limit, value := range u.Limits {
		if defaultLimits[limit] == 0 {
			return protocol.Errorf(protocol.CodeInvalidArgs, "unknown limit %.64q: must be one of %v", limit, slices.Sorted(maps.Keys(defaultLimits)))
		}
		if value < 0 || value > maxLimit {
			return protocol.Errorf(protocol.CodeInvalidArgs, "invalid value %d for the limit %s: must be from 1 to %d, or 0 for the default", value, limit, maxLimit)
		}
	}
	return nil
}
