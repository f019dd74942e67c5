// Command load sends SDK and HTTP requests to a mesh from a pod, and verifies that each confirmed message is delivered.
//
// It prints "started", and sends requests until its standard input ends. It logs failures to standard error, and exits
// with 1 if a request failed or a message is missing. It reads ca.pem, load.nk and load.token in its working directory.
package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/natsauth"
)

const (
	requestInterval = 250 * time.Millisecond // for each kind of request
	requestTimeout  = 30 * time.Second
	deliveryTimeout = 3 * time.Minute
	runTimeout      = 20 * time.Minute
	executions      = 24 // enough to use every shard

	liveRoute = "live" // has a worker throughout
	heldRoute = "held" // gets a worker at the end, so its messages must survive in storage
)

var (
	natsURL       = flag.String("nats", "", "NATS URL of the mesh")
	httpURL       = flag.String("http", "", "HTTP URL of the mesh")
	backlogMiB    = flag.Int("backlog", 3, "MiB of messages to store before the start")
	allowFailures = flag.Bool("allow-failures", false, "accept failed requests, but no missing message")
)

func main() {
	flag.Parse()
	if err := run(); err != nil {
		slog.Error("the load test failed", "error", err)
		os.Exit(1)
	}
}

func run() error {
	ctx, cancel := context.WithTimeout(context.Background(), runTimeout)
	defer cancel()
	ca, errCA := os.ReadFile("ca.pem")
	token, errToken := os.ReadFile("load.token")
	sdk, err := client.Connect(ctx, *natsURL, client.Auth(natsauth.Options{NKey: "load.nk", CA: "ca.pem"}), client.Logger(slog.Default()))
	if err := errors.Join(errCA, errToken, err); err != nil {
		return err
	}
	defer sdk.Close(ctx)
	l := &load{sdk: sdk, token: strings.TrimSpace(string(token)), roots: x509.NewCertPool(), tally: newTally()}
	l.roots.AppendCertsFromPEM(ca)
	if err := errors.Join(l.consume(ctx, liveRoute), l.storeBacklog(ctx)); err != nil {
		return err
	}

	stop := make(chan struct{})
	var senders sync.WaitGroup
	for kind, send := range map[string]sendFunc{
		"SDK, live route":       l.sdkSender(liveRoute),
		"SDK, held route":       l.sdkSender(heldRoute),
		"HTTP, keep-alive":      l.httpSender(true),
		"HTTP, new connections": l.httpSender(false),
	} {
		senders.Go(func() { l.repeat(ctx, stop, kind, send) })
	}
	fmt.Fprintln(os.Stdout, "started")
	io.Copy(io.Discard, os.Stdin)
	close(stop)
	senders.Wait()

	if err := l.consume(ctx, heldRoute); err != nil {
		return err
	}
	return l.tally.verify(ctx)
}

// load holds the clients. The first line of each message is a unique id.
type load struct {
	sdk   *client.Client
	roots *x509.CertPool
	token string
	tally *tally
}

// sendFunc publishes one message. It adds no retry to those of its client.
type sendFunc func(ctx context.Context, execution, payload string) error

func executionOf(n int) string { return fmt.Sprint("load-", n%executions) }

func (l *load) consume(ctx context.Context, route string) error {
	_, err := l.sdk.WorkAll(ctx, route, func(_ context.Context, d *client.Delivery) error {
		id, _, _ := bytes.Cut(d.Data, []byte("\n"))
		l.tally.addDelivery(string(id))
		return nil
	}, client.Concurrency(8))
	return err
}

func (l *load) storeBacklog(ctx context.Context) error {
	const messagesPerMiB = 8
	padding := make([]byte, 1<<20/messagesPerMiB)
	for n := range *backlogMiB * messagesPerMiB {
		id := rand.Text()
		rand.Read(padding)
		if err := l.sdkSender(heldRoute)(ctx, executionOf(n), id+"\n"+string(padding)); err != nil {
			return err
		}
		l.tally.addRequest(id, 0, nil)
	}
	return nil
}

// repeat sends requests at a fixed rate until stop is closed, so that a stalled request does not hide an outage.
func (l *load) repeat(ctx context.Context, stop <-chan struct{}, kind string, send sendFunc) {
	var requests sync.WaitGroup
	defer requests.Wait()
	ticks := time.Tick(requestInterval)
	for n := 0; ctx.Err() == nil; n++ {
		requests.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, requestTimeout)
			defer cancel()
			id, start := rand.Text(), time.Now()
			err := send(ctx, executionOf(n), id)
			if err != nil {
				slog.Warn("a request failed", "kind", kind, "duration", time.Since(start), "error", err)
			}
			l.tally.addRequest(id, time.Since(start), err)
		})
		select {
		case <-ticks:
		case <-stop:
			return
		}
	}
}

func (l *load) sdkSender(route string) sendFunc {
	return func(ctx context.Context, execution, payload string) error {
		_, err := l.sdk.Publish(ctx, client.Queue(execution, route), []byte(payload))
		return err
	}
}

func (l *load) httpSender(keepAlive bool) sendFunc {
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: l.roots}, DisableKeepAlives: !keepAlive}
	return func(ctx context.Context, execution, payload string) error {
		url := fmt.Sprintf("%s/api/v1/queues/%s/%s/messages", *httpURL, execution, liveRoute)
		request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, strings.NewReader(payload))
		if err != nil {
			return err
		}
		request.Header.Set("Authorization", "Bearer "+l.token)
		response, err := transport.RoundTrip(request)
		if err != nil {
			return err
		}
		defer response.Body.Close()
		body, err := io.ReadAll(response.Body)
		if response.StatusCode >= http.StatusMultipleChoices {
			return fmt.Errorf("%s: %s", response.Status, body)
		}
		return err
	}
}
