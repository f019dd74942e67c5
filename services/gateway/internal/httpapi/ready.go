package httpapi

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
)

// gatherTimeout limits the wait for replies from the services.
const gatherTimeout = 3 * time.Second

// Readiness is the JSON response of /readyz.
type Readiness struct {
	Ready bool `json:"ready"`
	// NotReady lists the reasons why the mesh is not ready.
	NotReady []string `json:"not_ready"`
	// Warnings lists problems that do not affect readiness, such as an unavailable remote broker.
	Warnings []string `json:"warnings,omitempty"`
	// Services lists the instances that responded.
	Services []wire.Ready `json:"services"`
}

// ofNode returns a ready result with only the service instances of a cluster node. Their problems become warnings,
// because an election or a failover causes them on all nodes at once.
func (r Readiness) ofNode(node string) Readiness {
	own := slices.DeleteFunc(slices.Clone(r.Services), func(a wire.Ready) bool { return a.Instance != node })
	warnings := slices.Clone(r.Warnings)
	for _, problem := range admin.NotReadyReasons(own) {
		warnings = append(warnings, "degraded: "+problem)
	}
	return Readiness{Ready: true, NotReady: []string{}, Warnings: warnings, Services: own}
}

// withReason returns r with one more reason not to be ready, unless reason is empty.
func (r Readiness) withReason(reason string) Readiness {
	if reason != "" {
		r.Ready, r.NotReady = false, append(slices.Clip(r.NotReady), reason)
	}
	return r
}

// readyz responds with 200 if readiness.Ready is set, and
// otherwise with 503 and the reasons. The body is JSON if the client accepts it, and text
// otherwise. Unless detailed is set, the body reveals no more than the status.
func readyz(w http.ResponseWriter, r *http.Request, readiness Readiness, detailed bool) {
	if !detailed {
		readiness = Readiness{Ready: readiness.Ready, NotReady: []string{}, Services: []wire.Ready{}}
		if !readiness.Ready {
			readiness.NotReady = []string{"the reasons are shown only to callers that may read /api/v1/ready"}
		}
	}
	status := http.StatusOK
	if !readiness.Ready {
		status = http.StatusServiceUnavailable
	}
	if strings.Contains(r.Header.Get("Accept"), "json") {
		writeJSON(w, status, plainJSON, readiness)
		return
	}
	text := "ready\n"
	if !readiness.Ready {
		text = "not ready:\n" + bulletList(readiness.NotReady)
	}
	writeText(w, status, text+bulletList(readiness.Warnings))
}

func bulletList(lines []string) string {
	var text strings.Builder
	for _, line := range lines {
		text.WriteString("- " + line + "\n")
	}
	return text.String()
}

// readiness returns the result of the check in progress, or starts one. /readyz needs no token, so
// the load on the services must not grow with the number of its callers. They share the result's
// slices and must not modify them.
func (s *meshAPI) readiness(ctx context.Context) Readiness {
	shared, _, _ := s.readyChecks.Do("", func() (any, error) { return s.checkReadiness(context.WithoutCancel(ctx)), nil })
	r, _ := shared.(Readiness)
	return r
}

func (s *meshAPI) checkReadiness(ctx context.Context) Readiness {
	r := Readiness{NotReady: []string{}, Services: []wire.Ready{}}
	if !s.nc.IsConnected() {
		r.NotReady = append(r.NotReady, "NATS is not connected; reconnecting")
		return r
	}
	ctx, cancel := context.WithTimeout(ctx, gatherTimeout)
	defer cancel()
	replies, missing, err := s.instances.Ready(ctx, s.nc)
	r.Warnings = missing // one hung router must not take every gateway out of its load balancer
	if err != nil {
		r.NotReady = append(r.NotReady, err.Error())
	}
	r.Services = append(r.Services, replies...)
	r.NotReady = append(r.NotReady, admin.NotReadyReasons(replies)...)
	for _, a := range replies {
		for _, warning := range a.Warnings {
			r.Warnings = append(r.Warnings, fmt.Sprintf("%s %s: %s", a.Service, a.Instance, warning))
		}
	}
	r.Ready = len(r.NotReady) == 0
	return r
}
