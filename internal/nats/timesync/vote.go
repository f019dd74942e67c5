package timesync

import (
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
)

const (
	// tolerance is the largest difference between two system clocks that agree.
	tolerance = 5 * time.Second
	// accuracy exceeds the error of a reading. A smaller difference from the agreed time is not corrected.
	accuracy = replyTimeout
)

// reading is a process's reply to a request for its clocks.
type reading struct {
	Group

	System time.Time `json:"system"`
	// Mesh is zero until the process has compared its clock with others.
	Mesh time.Time `json:"mesh,omitzero"`
	// Problem names the process and describes its wrong clock. It is otherwise empty.
	Problem string `json:"problem,omitempty"`
}

// round holds the replies to one request. Their times are converted to the instant local.
type round struct {
	local   time.Time // with a monotonic reading
	system  time.Time // of this process
	members int
	systems []time.Time
	meshes  []time.Time
}

// add adds a reading that was taken delay after r.local.
func (r *round) add(reply *reading, delay time.Duration) {
	r.members = max(r.members, reply.Members, reply.Connected)
	r.systems = append(r.systems, reply.System.Add(-delay))
	if !reply.Mesh.IsZero() {
		r.meshes = append(r.meshes, reply.Mesh.Add(-delay))
	}
}

// majority returns the time of the system clocks of most members, or the zero time if they do not agree.
func (r *round) majority() time.Time {
	sorted := slices.SortedFunc(slices.Values(r.systems), time.Time.Compare)
	for size := len(sorted); size > r.members/2; size-- {
		for i := range len(sorted) - size + 1 {
			if group := sorted[i : i+size]; group[size-1].Sub(group[0]) <= tolerance {
				return median(group)
			}
		}
	}
	return time.Time{}
}

// median prefers the earlier of two times, because a clock that is ahead expires messages.
func median(times []time.Time) time.Time {
	return slices.SortedFunc(slices.Values(times), time.Time.Compare)[(len(times)-1)/2]
}

// state is what a process has concluded from the rounds so far.
type state struct {
	anchor  *meshtime.Anchor // nil until a round had enough replies
	offset  time.Duration    // by which the system clock is ahead of the mesh time
	isWrong bool
}

// next returns the state after a round.
func (s state) next(r *round) state {
	majority, current := r.majority(), s.anchor.At(r.local)
	var agreed time.Time
	switch {
	case !majority.IsZero():
		agreed = majority
	case s.anchor != nil:
		agreed = current
	case len(r.meshes) > 0:
		agreed = median(r.meshes)
	case len(r.systems) > r.members/2: // waiting for more members would cost the quorum
		agreed = median(r.systems)
	default:
		return s
	}
	if r.system.Sub(agreed).Abs() <= accuracy {
		agreed = r.system
	} else if s.anchor != nil && current.Sub(agreed).Abs() <= accuracy {
		agreed = current
	}
	next := state{anchor: &meshtime.Anchor{Local: r.local, Mesh: agreed}, offset: r.system.Sub(agreed)}
	next.isWrong = next.offset.Abs() > tolerance || s.isWrong && next.offset.Abs() > tolerance/2
	return next
}
