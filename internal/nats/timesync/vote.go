package timesync

import (
	"cmp"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
)

// tolerance is the largest difference between two system clocks that agree.
const tolerance = 5 * time.Second

// reading is a process's reply to a request for its clocks.
type reading struct {
	Group

	System time.Time `json:"system"`
	// Mesh is zero until the process has compared its clock with others.
	Mesh time.Time `json:"mesh,omitzero"`
	// Problem names the process and describes its wrong clock. It is otherwise empty.
	Problem string `json:"problem,omitempty"`
	// WrongServers holds the errors of the wrong clocks of NATS servers that Waybill does not run, by server name.
	WrongServers map[string]time.Duration `json:"wrong_servers_ns,omitempty"`
}

// round holds the replies to one request. Their times are converted to the instant local.
type round struct {
	local       time.Time            // with a monotonic reading
	system      time.Time            // of this process
	uncertainty time.Duration        // the largest error of a converted time: half the longest round trip
	members     int                  // the number of NATS servers, including silent ones
	systems     []time.Time          // of the NATS servers
	servers     map[string]time.Time // the same by name, unless Waybill runs the servers
	meshes      []time.Time          // of running processes
}

func (r *round) addMesh(reply *reading, at func(time.Time) time.Time) {
	if !reply.Mesh.IsZero() {
		r.meshes = append(r.meshes, at(reply.Mesh))
	}
}

// majority returns the sorted times of the largest group of servers that agree, or nil unless it has most members.
func (r *round) majority() []time.Time {
	sorted := slices.SortedFunc(slices.Values(r.systems), time.Time.Compare)
	for size := len(sorted); size > r.members/2; size-- {
		for i := range len(sorted) - size + 1 {
			if group := sorted[i : i+size]; group[size-1].Sub(group[0]) <= tolerance {
				return group
			}
		}
	}
	return nil
}

// median prefers the earlier of two times, because a clock that is ahead expires messages.
func median(times []time.Time) time.Time {
	return slices.SortedFunc(slices.Values(times), time.Time.Compare)[(len(times)-1)/2]
}

// state is what a process has concluded from the rounds so far.
type state struct {
	anchor       *meshtime.Anchor // nil until a round had enough replies
	offset       time.Duration    // by which the system clock is ahead of the mesh time
	isWrong      bool
	wrongServers map[string]time.Duration
}

// next returns the state after a round.
func (s state) next(r *round) state {
	current := s.anchor.At(r.local)
	agreed := current
	switch group := r.majority(); {
	case group != nil:
		// Either of two middle clocks may be the wrong one, so any time between them is kept.
		if early, late := group[(len(group)-1)/2], group[len(group)/2]; s.anchor == nil || current.Before(early) {
			agreed = early
		} else if current.After(late) {
			agreed = late
		}
	case s.anchor != nil:
	case len(r.meshes) > 0:
		agreed = median(r.meshes)
	case len(r.systems) > r.members/2: // waiting for more members would cost the quorum
		agreed = median(r.systems)
	default:
		return s
	}
	anchor := &meshtime.Anchor{Local: r.local, Mesh: agreed}
	if current.Sub(agreed).Abs() <= r.uncertainty+meshtime.Precision {
		anchor = cmp.Or(s.anchor, &meshtime.Anchor{Local: r.local, Mesh: current})
	}
	next := state{anchor: anchor, offset: r.system.Sub(agreed), wrongServers: map[string]time.Duration{}}
	next.isWrong = next.offset.Abs() > tolerance || s.isWrong && next.offset.Abs() > tolerance/2
	for name, at := range r.servers {
		if offset := at.Sub(agreed); offset.Abs() > tolerance {
			next.wrongServers[name] = offset
		}
	}
	return next
}
