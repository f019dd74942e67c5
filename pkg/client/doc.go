// Package client is the Go SDK for Waybill. It publishes messages, consumes them with handlers
// whose return value settles each delivery, and calls functions.
//
//	c, err := client.Connect(ctx, "nats://127.0.0.1:4222")
//	…
//	defer c.Close(context.Background())
//
//	_, err = c.Publish(ctx, client.Queue("run-7", "parse"), []byte("a.go"))
//
//	w, err := c.Work(ctx, "run-7", "parse", func(ctx context.Context, d *client.Delivery) error {
//		// nil acknowledges, client.Reject dead-letters, other errors retry.
//		return parse(ctx, d.Data)
//	})
//
// In this example, "run-7" is an execution (one run of a pipeline) and "parse" is a route (the
// name of a queue within that execution).
//
// Package app builds applications with typed jobs and stages on this client.
// Use adds middleware, and package waybilltest starts a mesh for a test.
//
// To log in to a mesh with authentication, pass the Auth option to Connect.
//
// Errors carry a code such as UNAVAILABLE or TIMEOUT, which protocol.CodeOf returns.
package client
