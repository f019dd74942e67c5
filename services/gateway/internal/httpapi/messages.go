package httpapi

import (
	"cmp"
	"context"
	"net/http"
	"strings"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/typed"
	"github.com/waybill-mq/waybill/services/gateway/internal/webhook"
)

// singleValueHeaders lists, in lower case, the request headers that would be ambiguous if repeated.
var singleValueHeaders = map[string]bool{
	"nats-msg-id": true, "waybill-delay-ms": true, "waybill-deliver-at": true, "waybill-group": true, "waybill-priority": true,
	"waybill-unique-key": true, "waybill-unique-replace": true, "waybill-once-key": true,
	"waybill-ttl-ms": true, "waybill-expires-at": true, "waybill-labels": true, "waybill-on-end": true,
	"content-type": true, protocol.HeaderCorrelation: true,
}

// isControlHeader reports whether a request header controls deduplication, scheduling, expiry or ordering.
func isControlHeader(name string) bool {
	name = strings.ToLower(name)
	return singleValueHeaders[name] && name != "content-type" && name != protocol.HeaderCorrelation
}

// Publication is a publish request whose body is the payload.
type Publication struct {
	DedupID   string `header:"Nats-Msg-Id" doc:"Deduplication id. Another publish with this id to the same queue or topic within two minutes is ignored."`
	DelayMs   int64  `header:"Waybill-Delay-Ms" minimum:"0" doc:"Delay before delivery, in milliseconds."`
	DeliverAt string `header:"Waybill-Deliver-At" doc:"Scheduled delivery time, as RFC 3339 with a time zone or as Unix milliseconds."`
	TTLMs     int64  `header:"Waybill-Ttl-Ms" minimum:"1" doc:"Discards the message unless its first attempt starts within this many milliseconds after it is due."`
	ExpiresAt string `header:"Waybill-Expires-At" doc:"Discards the message unless its first attempt starts by this time, as RFC 3339 with a time zone or as Unix milliseconds."`
	Group     string `header:"Waybill-Group" doc:"The message's group, for FIFO queues."`
	Priority  int    `header:"Waybill-Priority" minimum:"0" maximum:"255" doc:"In a priority queue, higher values are delivered first."`
	UniqueKey string `header:"Waybill-Unique-Key" doc:"While a message with this key is ready or delayed, nothing is stored and the receipt has key_held. Not for topics."`
	Replace   bool   `header:"Waybill-Unique-Replace" doc:"Replace the pending message that has the same unique key."`
	OnceKey   string `header:"Waybill-Once-Key" doc:"If the route of the execution has ever had a message with this key, nothing is stored and the receipt has duplicate. Only for routes."`
	Labels    string `header:"Waybill-Labels" doc:"Labels as a URL query, such as tenant=acme&ticket=4711. At most 8, of 256 bytes in total."`
	OnEnd     string `header:"Waybill-On-End" doc:"A job of the same application that is stored when this job ends, as JSON with queue, function and optional args. At most 4 KiB. Only for jobs."`
	RawBody   []byte

	headers map[string]string
}

// Resolve implements huma.Resolver. It validates the request headers and collects the message
// headers.
func (in *Publication) Resolve(ctx huma.Context) []error {
	in.headers = map[string]string{}
	for _, name := range webhook.PassthroughHeaders {
		if value := ctx.Header(name); value != "" {
			in.headers[name] = value
		}
	}
	var errs []error
	given := map[string]int{}
	ctx.EachHeader(func(name, value string) {
		given[name]++
		if given[name] > 1 && singleValueHeaders[strings.ToLower(name)] {
			errs = append(errs, problemOf(protocol.Errorf(protocol.CodeInvalidArgs, "duplicate header %s: send it only once", name)))
		}
		if value == "" && isControlHeader(name) {
			errs = append(errs, problemOf(protocol.Errorf(protocol.CodeInvalidArgs, "header %s is empty: set a value or omit it", name)))
		}
		name, ours := strings.CutPrefix(name, webhook.HeaderPrefix)
		if !ours {
			return
		}
		name = strings.ToLower(name)
		if _, twice := in.headers[name]; twice {
			errs = append(errs, problemOf(protocol.Errorf(protocol.CodeInvalidArgs, "duplicate header %.200q: a message header has only one value", name)))
		}
		in.headers[name] = value
	})
	return errs
}

func (in *Publication) message(to client.Destination) (client.Message, error) {
	at, err := parseTime(in.DeliverAt)
	if in.ExpiresAt != "" { // the router checks its range
		if _, err := typed.ParseTime(in.ExpiresAt); err != nil {
			return client.Message{}, protocol.Errorf(protocol.CodeInvalidArgs, "invalid %s %.64q: %v", protocol.HeaderExpiresAt, in.ExpiresAt, err)
		}
		in.headers[protocol.HeaderExpiresAt] = in.ExpiresAt
	}
	for name, value := range map[string]string{protocol.HeaderLabels: in.Labels, protocol.HeaderOnEnd: in.OnEnd} {
		if value != "" { // the router validates it
			in.headers[name] = value
		}
	}
	return withOnceKey(in.OnceKey, client.Message{
		To: to, Data: in.RawBody, Headers: in.headers, DedupID: in.DedupID,
		Delay: delay(in.DelayMs), DeliverAt: at, TTL: delay(in.TTLMs),
		Group: in.Group, Priority: uint8(in.Priority),
		UniqueKey: in.UniqueKey, Replace: in.Replace,
	}), err
}

// withOnceKey returns m with a once key, unless key is empty.
func withOnceKey(key string, m client.Message) client.Message {
	if key != "" {
		client.OnceKey(key).Apply(&m)
	}
	return m
}

// delay converts milliseconds to a duration. To avoid overflow, it clamps the value to twice
// protocol.MaxSchedule, so that an excessive delay still fails validation later.
func delay(ms int64) time.Duration {
	return time.Duration(min(ms, 2*protocol.MaxSchedule.Milliseconds())) * time.Millisecond
}

// parseTime parses a value of protocol.HeaderDeliverAt. It returns the zero time for the empty
// string.
func parseTime(text string) (time.Time, error) {
	if text == "" {
		return time.Time{}, nil
	}
	headers := map[string][]string{protocol.HeaderDeliverAt: {text}}
	return wire.ExtractSchedule(headers, meshtime.Now())
}

type publishQueueInput struct {
	Execution string `path:"execution" doc:"The execution's id."`
	Route     string `path:"route" doc:"The route, such as parse or files.parse."`
	Publication
}

type publishTopicInput struct {
	Topic string `path:"topic" doc:"The topic, such as orders.created."`
	Publication
}

const publishDescription = "The request body is stored unchanged as the payload and may have any content type. Request headers `Waybill-Header-<name>` become message headers " +
	"(in lower case, without the prefix); `content-type`, `x-correlation-id`, `traceparent`, `tracestate` and `baggage` keep their names. " +
	"The response is sent once the message is stored."

func (s *publishAPI) registerMessages(api huma.API) {
	tags := []string{"publish"}
	limit := s.maxPayload
	addOperation(api, producer, huma.Operation{
		OperationID: "publish-to-queue", Method: http.MethodPost, Path: "/queues/{execution}/{route}/messages", Tags: tags,
		Summary: "Publish to a route of an execution", Description: publishDescription, MaxBodyBytes: limit,
	}, func(ctx context.Context, in *publishQueueInput) (*response[protocol.PublishAck], error) {
		if err := checkQueue(ctx, scope.ScopedName(in.Execution, in.Route)); err != nil {
			return nil, err
		}
		return s.publish(ctx, client.Queue(in.Execution, in.Route), &in.Publication, "")
	})
	addOperation(api, producer, huma.Operation{
		OperationID: "publish-to-topic", Method: http.MethodPost, Path: "/topics/{topic}/messages", Tags: tags,
		Summary: "Publish to a topic", Description: publishDescription + " Publishing to a topic without subscribers succeeds, and `listeners` is 0.", MaxBodyBytes: limit,
	}, func(ctx context.Context, in *publishTopicInput) (*response[protocol.PublishAck], error) {
		if err := checkName(ctx, access.Topic, in.Topic); err != nil {
			return nil, err
		}
		return s.publish(ctx, client.Topic(in.Topic), &in.Publication, "")
	})
}

func (s *publishAPI) publish(ctx context.Context, to client.Destination, in *Publication, jobReceipt string) (*response[protocol.PublishAck], error) {
	m, err := in.message(to)
	if err != nil {
		return nil, err
	}
	m.JobReceipt = jobReceipt
	s.stripTraceHeaders(ctx, &m)
	receipt, err := s.client.PublishAs(ctx, publisherOf(ctx), m)
	if err != nil {
		return nil, err
	}
	return &response[protocol.PublishAck]{*receipt}, nil
}

type enqueueInput struct {
	JobQueue

	Function  string `query:"function" required:"true" doc:"The id of the function."`
	Namespace string `query:"namespace" default:"default" doc:"The function's namespace. In an application's queue, default selects that of the application."`
	Receipt   string `query:"receipt" maxLength:"256" doc:"A caller-defined label that is delivered with the job."`
	Publication
}

func (s *publishAPI) registerEnqueue(api huma.API) {
	addOperation(api, producer, huma.Operation{
		OperationID: "enqueue-job", Method: http.MethodPost, Path: "/job-queues/{queue}/jobs", Tags: []string{"jobs"}, MaxBodyBytes: s.maxPayload,
		Summary: "Enqueue a job for a function in a named queue", Description: "The request body is the function's input. " + publishDescription,
	}, s.enqueueJob)
}

func (s *publishAPI) enqueueJob(ctx context.Context, in *enqueueInput) (*response[protocol.PublishAck], error) {
	err := checkName(ctx, access.Queue, in.Queue)
	if in.Namespace != protocol.DefaultNamespace || scope.ApplicationOf(in.Queue) == "" { // otherwise the router resolves and checks it
		err = cmp.Or(err, checkName(ctx, access.Namespace, in.Namespace))
	}
	if err != nil {
		return nil, err
	}
	return s.publish(ctx, client.Job(in.Queue, in.Namespace, in.Function), &in.Publication, in.Receipt)
}
