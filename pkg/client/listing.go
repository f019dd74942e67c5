package client

import (
	"context"
	"iter"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// listingPageSize is the number of items that a listing requests at once.
const listingPageSize = 200

// ExecutionFilter selects executions. An execution must match every field that is set.
type ExecutionFilter struct {
	State protocol.ExecutionState `json:"state,omitempty"`
	// Prefix selects the executions whose ids start with it.
	Prefix string `json:"prefix,omitempty"`
	// Labels selects the executions that have all of them.
	Labels map[string]string `json:"labels,omitempty"`
}

// DeadLetterFilter selects dead letters. A dead letter must match every field that is set.
type DeadLetterFilter struct {
	// Queue is a full name, such as /jobs/shop.send or /queue/run-1/shop.parse. It cannot be combined with Execution.
	Queue     string `json:"queue,omitempty"`
	Execution string `json:"execution,omitempty"`
	// Error selects the dead letters whose error contains this text, ignoring case.
	Error string `json:"error,omitempty"`
	// Labels selects the dead letters that have all of them.
	Labels map[string]string `json:"labels,omitempty"`
	// Since (inclusive) and Until (exclusive) limit the time of the last failure.
	Since time.Time `json:"since,omitzero"`
	Until time.Time `json:"until,omitzero"`
}

// DeadLetter is a dead-lettered message and the cause of its failure.
type DeadLetter = protocol.DeadLetter

// Executions iterates over an application's executions, newest first, and requests further pages as needed. Their statuses
// omit the routes, joins, failures and state values. It needs the role viewer or operator.
//
// An error ends the iteration. It is UNAVAILABLE if a shard does not respond, so a listing without an error is complete.
func (c *Client) Executions(ctx context.Context, application string, filter ExecutionFilter) iter.Seq2[ExecutionStatus, error] {
	type request struct {
		ExecutionFilter

		Applications []string `json:"applications"`
		Newest       bool     `json:"newest"`
		After        string   `json:"after,omitempty"`
		Limit        int      `json:"limit"`
	}
	return paginate(func(after string) ([]ExecutionStatus, string, error) {
		var page clientwire.ExecutionList
		body := request{ExecutionFilter: filter, Applications: []string{application}, Newest: true, After: after, Limit: listingPageSize}
		err := c.requestManagement(ctx, "list the executions of "+application, clientwire.SubjectExecutionList, body, &page)
		return page.Executions, page.Next, err
	})
}

// DeadLetters is like Executions for the dead letters of an application's jobs and stages, oldest first. They include their
// headers, payloads and stacks.
func (c *Client) DeadLetters(ctx context.Context, application string, filter DeadLetterFilter) iter.Seq2[DeadLetter, error] {
	type selector struct {
		DeadLetterFilter

		Applications []string `json:"applications"`
	}
	type request struct {
		Selector selector `json:"selector"`
		Full     bool     `json:"full"`
		After    string   `json:"after,omitempty"`
		Limit    int      `json:"limit"`
	}
	return paginate(func(after string) ([]DeadLetter, string, error) {
		var page struct {
			DeadLetters        []DeadLetter `json:"dead_letters"`
			Next               string       `json:"next"`
			UnavailableBrokers []string     `json:"unavailable_brokers"`
		}
		body := request{Selector: selector{filter, []string{application}}, Full: true, After: after, Limit: listingPageSize}
		err := c.requestManagement(ctx, "list the dead letters of "+application, clientwire.SubjectDeadLetterSearch, body, &page)
		if err == nil && len(page.UnavailableBrokers) > 0 {
			err = protocol.Errorf(protocol.CodeUnavailable, "failed to list the dead letters of %s: %s", application, strings.Join(page.UnavailableBrokers, "; "))
		}
		return page.DeadLetters, page.Next, err
	})
}

// paginate iterates over the pages that fetch returns, until one has no cursor. A page may be empty.
func paginate[T any](fetch func(after string) (items []T, next string, _ error)) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		for after := ""; ; {
			items, next, err := fetch(after)
			if err != nil {
				var none T
				yield(none, err)
				return
			}
			for _, item := range items {
				if !yield(item, nil) {
					return
				}
			}
			if after = next; after == "" {
				return
			}
		}
	}
}

// requestManagement sends an idempotent request that may visit every shard, and repeats it during a failover.
func (c *Client) requestManagement(ctx context.Context, action, subject string, body, reply any) error {
	const wait = 5 * time.Second // an earlier copy would add to the load that delays the reply
	ctx, cancel := withDefaultTimeout(ctx, statusTimeout)
	defer cancel()
	return c.requestStatus(ctx, statusRequest{action: action, subject: subject, body: body, wait: wait, failsFast: !c.clustered}, reply)
}
