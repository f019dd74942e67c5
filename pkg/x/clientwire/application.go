package clientwire

import "github.com/waybill-mq/waybill/pkg/protocol"

// Application is a worker's declaration of its application's queues. For each queue, the newest options among the live
// workers apply, and an operator's definition overrides them. Options are as old as the first worker that declared them.
type Application struct {
	// Name and a dot start the name of each of the application's routes and named queues.
	Name string `json:"name"`
	// UptimeMs is the time since the worker started. It orders the workers without relying on their clocks.
	UptimeMs int64 `json:"uptime_ms"`
	// Concurrency is the number of handlers that the worker runs at once, for all of its stages and functions together.
	// With 0, only their own limits apply.
	Concurrency int `json:"concurrency,omitempty"`
	// Queues maps */ROUTE, or the name of a named queue, to its complete options. An unset option has its default.
	Queues map[string]protocol.QueueOptions `json:"queues,omitempty"`
}
