package admin

import (
	"fmt"

	"github.com/waybill-mq/waybill/internal/wire"
)

// The names of the services that own shards.
const (
	routerService = "router"
	retryService  = "retry"
	dlqService    = "dlq"
)

// requiredServices lists the services without which a mesh is not ready.
var requiredServices = []string{routerService, retryService, dlqService, "registry"}

// NotReadyReasons returns the reasons reported by instances that are not ready, followed by the
// required services that did not respond. The mesh is ready if the result is empty.
func NotReadyReasons(replies []wire.Ready) []string {
	var lines []string
	responded := map[string]bool{}
	for _, a := range replies {
		responded[a.Service] = true
		if !a.Ready && len(a.NotReady) == 0 {
			lines = append(lines, fmt.Sprintf("%s %s is not ready", a.Service, a.Instance))
		}
		for _, detail := range a.NotReady {
			lines = append(lines, fmt.Sprintf("%s %s: %s", a.Service, a.Instance, detail))
		}
	}
	for _, service := range requiredServices {
		if !responded[service] {
			lines = append(lines, service+": no instance responded; start one or check its log")
		}
	}
	return lines
}
