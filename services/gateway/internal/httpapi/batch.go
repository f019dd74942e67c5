package httpapi

import (
	"context"
	"net/http"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Envelope is the JSON form of a message in a batch publish, with its destination and options.
type Envelope struct {
	Execution     string            `json:"execution,omitempty" doc:"The destination execution. Requires route."`
	Route         string            `json:"route,omitempty"`
	Topic         string            `json:"topic,omitempty" doc:"The destination topic. Excludes execution and route."`
	Payload       string            `json:"payload,omitempty" doc:"The payload, if it is text."`
	PayloadBase64 []byte            `json:"payload_base64,omitempty" doc:"A binary payload. Excludes payload."`
	Headers       map[string]string `json:"headers,omitempty" doc:"Message headers. They are delivered unchanged, including their case."`
	DedupID       string            `json:"dedup_id,omitempty" minLength:"1" doc:"Deduplication id. Another publish with this id to the same queue or topic within two minutes is ignored."`
	DelayMs       int64             `json:"delay_ms,omitempty" minimum:"0" doc:"Delay before delivery, in milliseconds."`
	DeliverAt     time.Time         `json:"deliver_at,omitzero" doc:"Scheduled delivery time."`
	TTLMs         int64             `json:"ttl_ms,omitempty" minimum:"1" doc:"Discards the message unless its first attempt starts within this many milliseconds after it is due."`
	ExpiresAt     time.Time         `json:"expires_at,omitzero" doc:"Discards the message unless its first attempt starts by this time."`
	Group         string            `json:"group,omitempty" minLength:"1" doc:"The message's group, for FIFO queues."`
	Priority      uint8             `json:"priority,omitempty" maximum:"255" doc:"In a priority queue, higher values are delivered first."`
	UniqueKey     string            `json:"unique_key,omitempty" minLength:"1" doc:"While a message with this key is ready or delayed, nothing is stored and the receipt has key_held. Not for topics."`
	Replace       bool              `json:"replace,omitempty" doc:"Replace the pending message that has the same unique key."`
	Labels        protocol.Labels   `json:"labels,omitempty" doc:"At most 8 labels, of 256 bytes in total."`
	OnceKey       string            `json:"once_key,omitempty" minLength:"1" doc:"If the route of the execution has ever had a message with this key, nothing is stored and the receipt has duplicate. Only for routes."`
}

type batchInput struct {
	Body struct {
		Messages []Envelope `json:"messages" minItems:"1" maxItems:"1000" nullable:"false"`
	}
}

// batchResponse holds one result per message, in request order.
type batchResponse struct {
	Results []batchResult `json:"results" nullable:"false"`
	Failed  int           `json:"failed" doc:"Number of messages that were not stored or whose outcome is unknown."`
}

// batchResult holds either an acknowledgment or an error.
type batchResult struct {
	Ack   *protocol.PublishAck `json:"ack,omitempty"`
	Error *protocol.Error      `json:"error,omitempty"`
}

func (s *publishAPI) registerBatch(api huma.API) {
	addOperation(api, producer, huma.Operation{
		OperationID: "publish-batch", Method: http.MethodPost, Path: "/messages", Tags: []string{"publish"},
		Summary: "Publish messages to queues and topics",
		Description: "Each message is stored or refused independently. The status is 200, and `results` has the outcome of each message. Messages to the same queue keep their order. " +
			"If the user may not publish to one of the destinations, the whole batch is refused.",
		MaxBodyBytes: s.maxPayload,
	}, s.publishBatch)
}

func (s *publishAPI) publishBatch(ctx context.Context, in *batchInput) (*response[batchResponse], error) {
	out := batchResponse{Results: make([]batchResult, len(in.Body.Messages))}
	messages, indexes := []client.Message{}, []int{}
	for i := range in.Body.Messages {
		if err := in.Body.Messages[i].checkDestination(ctx); err != nil {
			e := protocol.AsError(err)
			return nil, protocol.Errorf(e.Code, "no message of the batch was stored, because messages[%d] was refused: %s", i, e.Message)
		}
		m, err := in.Body.Messages[i].message()
		if err != nil {
			out.Results[i].Error = protocol.AsError(err)
			continue
		}
		messages, indexes = append(messages, m), append(indexes, i)
	}
	results, _ := s.client.PublishManyAs(ctx, publisherOf(ctx), messages) // errors are reported per message
	for i, r := range results {
		out.Results[indexes[i]] = batchResult{Ack: r.Receipt, Error: protocol.AsError(r.Err)}
	}
	for _, r := range out.Results {
		if r.Error != nil {
			out.Failed++
		}
	}
	return respond(out, nil)
}

// checkDestination returns an error if the request's user is restricted to other destinations. Only the router checks
// an execution's owner.
func (e *Envelope) checkDestination(ctx context.Context) error {
	if e.Topic != "" {
		return checkName(ctx, access.Topic, e.Topic)
	}
	return checkQueue(ctx, scope.ScopedName(e.Execution, e.Route))
}

func (e *Envelope) message() (client.Message, error) {
	none := client.Message{}
	to := client.Topic(e.Topic)
	switch {
	case e.Topic != "" && e.Execution+e.Route != "":
		return none, protocol.Errorf(protocol.CodeInvalidArgs, "topic cannot be combined with execution or route: set one destination")
	case e.Topic == "":
		to = client.Queue(e.Execution, e.Route)
	}
	data, err := payloadOf(e.Payload, e.PayloadBase64)
	if err != nil {
		return none, err
	}
	return withOnceKey(e.OnceKey, client.Message{
		To: to, Data: data, Headers: e.Headers, DedupID: e.DedupID, Delay: delay(e.DelayMs), DeliverAt: e.DeliverAt,
		Group: e.Group, Priority: e.Priority, TTL: delay(e.TTLMs), ExpiresAt: e.ExpiresAt,
		UniqueKey: e.UniqueKey, Replace: e.Replace, Labels: e.Labels,
	}), nil
}

// payloadOf returns the payload of a JSON message from its fields payload and payload_base64.
func payloadOf(text string, binary []byte) ([]byte, error) {
	switch {
	case len(binary) == 0:
		return []byte(text), nil
	case text == "":
		return binary, nil
	default:
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "payload and payload_base64 are mutually exclusive: set at most one")
	}
}
