package execution

import (
	"slices"

	"github.com/waybill-mq/waybill/pkg/scope"
)

// maxMemberBytes limits the encoded members of a record, which must fit into one metadata entry.
const maxMemberBytes = 4 << 10

// AddMember records that a join whose message is for one queue has a member in another. Only the status uses that, so
// it is stored with the next change of the execution's record.
func (t *Table) AddMember(joinQueue, memberQueue string) {
	r, pair := t.of(joinQueue), [2]string{scope.Template(joinQueue), scope.Template(memberQueue)}
	if r != nil && !slices.Contains(r.Members, pair) && pairBytes(r.Members) < maxMemberBytes {
		r.Members = append(r.Members, pair)
	}
}

// pairedWith returns the second route of each pair that starts with route.
func pairedWith(pairs [][2]string, route string) (all []string) {
	for _, pair := range pairs {
		if pair[0] == route {
			all = append(all, pair[1])
		}
	}
	return all
}
