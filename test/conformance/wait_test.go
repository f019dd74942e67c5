package conformance

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/jedib0t/go-pretty/v6/progress"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/registry"
	"github.com/waybill-mq/waybill/test/harness"
)

// divertedVerb replaces progress.Verb in a registry's requests, so that the test receives them.
const divertedVerb = "diverted"

type divertingDialer struct{}

func (divertingDialer) Dial(network, address string) (net.Conn, error) {
	conn, err := (&net.Dialer{}).DialContext(context.Background(), network, address)
	if err != nil {
		return nil, err
	}
	return divertingConn{conn}, nil
}

type divertingConn struct{ net.Conn }

// Write relies on both verbs having the same length.
func (c divertingConn) Write(p []byte) (int, error) {
	return c.Conn.Write(bytes.ReplaceAll(p, []byte("."+progress.Verb+" "), []byte("."+divertedVerb+" ")))
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// serveRound passes one round of diverted requests on to the shards. The shard that holds the execution's
// only message reports last, after move has made the message leave it. The round therefore misses the message.
func serveRound(t *testing.T, nc *nats.Conn, first *nats.Msg, requests <-chan *nats.Msg, move func()) {
	t.Helper()
	const shards = 16 + 4 + 4
	respondIfEmpty := func(m *nats.Msg) bool {
		r, err := mesh.Request[progress.Report](meshtest.Context(t), nc, strings.TrimSuffix(m.Subject, divertedVerb)+progress.Verb, json.RawMessage(m.Data))
		check(t, err)
		if r.Pending()+r.Dead > 0 {
			return false
		}
		body, err := json.Marshal(r)
		check(t, errors.Join(err, m.Respond(body)))
		return true
	}
	var holders []*nats.Msg
	for i, m := 0, first; i < shards; i++ {
		if i > 0 {
			m = <-requests
		}
		if !respondIfEmpty(m) {
			holders = append(holders, m)
		}
	}
	if len(holders) != 1 {
		t.Fatalf("got %d shards with messages, want 1", len(holders))
	}
	move()
	meshtest.Eventually(t, "the message to leave its shard", func() bool { return respondIfEmpty(holders[0]) })
}

// routesOnTwoShards returns two routes whose queues in the execution "run" belong to different shards.
func routesOnTwoShards() []string {
	for i := 0; ; i++ {
		if route := fmt.Sprint("b", i); clientwire.ShardOf("/queue/run/"+route, 16) != clientwire.ShardOf("/queue/run/a", 16) {
			return []string{"a", route}
		}
	}
}

func TestExecutionStatus_NeverFinishesWhileMessageEvadesEveryRound(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), harness.Timeout)
	defer cancel()
	m := Start(t, Options{})
	m.stopService(t, "registry")
	diverted, err := registry.New(registry.Options{Mesh: mesh.ConnectOptions{URL: m.URL(), Options: []nats.Option{nats.SetCustomDialer(divertingDialer{})}}})
	check(t, err)
	check(t, diverted.Start(ctx))
	m.instances["registry"] = []service{diverted}
	nc, requests := m.connect(t), make(chan *nats.Msg, 1024)
	defer nc.Close()
	_, err = nc.ChanSubscribe(clientwire.Prefix+"*.shard.*."+divertedVerb, requests)
	check(t, errors.Join(err, nc.FlushWithContext(ctx)))
	c, err := client.Connect(ctx, m.URL(), client.DrainTimeout(0))
	check(t, err)
	defer c.Close(meshtest.Context(t)) // fails, because the last handler is still waiting for its result

	routes := routesOnTwoShards()
	handlers := make(chan chan error) // each running handler offers the channel for its result
	for _, route := range routes {
		_, err := c.Work(ctx, "run", route, func(ctx context.Context, _ *client.Delivery) error {
			result := make(chan error, 1)
			select {
			case handlers <- result:
				return <-result
			case <-ctx.Done():
				return ctx.Err()
			}
		}, client.Backoff(time.Hour))
		check(t, err)
	}
	end := func(forwardTo string, outcome error) func() {
		return func() {
			select {
			case result := <-handlers:
				defer func() { result <- outcome }()
			case <-ctx.Done():
				t.Fatal("got no delivery")
			}
			if forwardTo != "" {
				_, err := c.Publish(ctx, client.Queue("run", forwardTo), nil)
				check(t, err)
			}
		}
	}
	adminOp := func(subject string) func() {
		return func() {
			_, err := mesh.Request[protocol.Empty](ctx, nc, subject, map[string]string{"execution": "run"})
			check(t, err)
		}
	}
	moves := []func(){
		end(routes[1], nil), end(routes[0], nil),
		end("", errors.New("retry")), adminOp(wire.OpDelayedRelease.Subject),
		end("", client.Reject(errors.New("dead"))), adminOp(wire.OpDLQRedrive.Subject),
	}

	_, err = c.Publish(ctx, client.Queue("run", routes[0]), nil)
	check(t, err)
	for len(moves) > 0 {
		finished := make(chan bool, 1)
		go func() { // ends with ctx
			status, err := c.ExecutionStatus(ctx, "run")
			finished <- status.Finished || protocol.CodeOf(err) == protocol.CodeNotFound
		}()
		for replied := false; !replied; {
			next := requests
			if len(moves) == 0 {
				next = nil // only after a round has timed out does the registry start a further one
			}
			select {
			case first := <-next:
				serveRound(t, nc, first, requests, moves[0])
				moves = moves[1:]
			case early := <-finished:
				if replied = true; early || ctx.Err() != nil {
					t.Fatalf("got a finished or unknown execution, or a timeout (%v), with %d moves left", ctx.Err(), len(moves))
				}
			}
		}
	}
}
