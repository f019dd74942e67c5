package users

import (
	"strings"

	"github.com/waybill-mq/waybill/internal/wire"
)

// reservations indexes the execution ids that the users' restrictions set aside, so that no other restricted user can
// create an execution with such an id first. The maps count the users that have each key.
type reservations struct {
	applications map[string]int
	prefixes     map[string]int // the entries of Restrictions.Executions that end in "*", without it
	ids          map[string]int // the other entries
}

func newReservations() reservations {
	return reservations{applications: map[string]int{}, prefixes: map[string]int{}, ids: map[string]int{}}
}

// add adds (sign 1) or removes (sign -1) the reservations of u, which may be nil.
func (rs *reservations) add(u *wire.User, sign int) {
	if u == nil {
		return
	}
	count := func(counts map[string]int, key string) {
		if counts[key] += sign; counts[key] == 0 {
			delete(counts, key)
		}
	}
	for _, name := range u.Restrictions.Applications {
		count(rs.applications, name)
	}
	for _, pattern := range u.Restrictions.Executions {
		if prefix, isPrefix := strings.CutSuffix(pattern, "*"); isPrefix {
			count(rs.prefixes, prefix)
		} else {
			count(rs.ids, pattern)
		}
	}
}

// find implements Cache.Reservation. The empty prefix reserves nothing.
func (rs *reservations) find(id string) (application string, isReserved bool) {
	isReserved = rs.ids[id] > 0
	for end := len(id); end > 0; end-- {
		if id[end-1] == '-' && rs.applications[id[:end-1]] > 0 {
			return id[:end-1], true
		}
		isReserved = isReserved || rs.prefixes[id[:end]] > 0
	}
	return "", isReserved
}

// permitRun implements Cache.HasRestrictedUsers.
func (rs *reservations) permitRun(id, application string) bool {
	if application != "" {
		return rs.applications[application] > 0
	}
	for end := range len(id) + 1 {
		if rs.prefixes[id[:end]] > 0 {
			return true
		}
	}
	return rs.ids[id] > 0
}
