package wire

import "github.com/waybill-mq/waybill/pkg/protocol"

// VerbValidate checks subscriptions against the brokers of a router shard: ValidateRequest →
// ValidateReply. It fails with UNSUPPORTED if a queue's broker lacks a feature that a subscription
// requires.
const VerbValidate = "validate"

// ValidateRequest checks whether the brokers of a shard's queues support the subscriptions'
// options. A queue that does not exist yet is checked against the broker that it would be placed
// on.
type ValidateRequest struct {
	Subscriptions []Subscription `json:"subscriptions"`
	// Effective requests each subscription's effective policy instead of validation. No
	// subscription is then rejected.
	Effective bool `json:"effective,omitempty"`
}

// ValidateReply is the reply to ValidateRequest.
type ValidateReply struct {
	// Warnings describe requested options that have no effect on the broker.
	Warnings []string `json:"warnings,omitempty"`
	// Effective holds the policy of each subscription in request order, if
	// ValidateRequest.Effective was set.
	Effective []EffectivePolicy `json:"effective,omitempty"`
}

// EffectivePolicy holds the options that apply to a subscription or named queue on its current
// broker. They can differ from the requested options, because brokers differ in their capabilities.
type EffectivePolicy struct {
	Broker      string `json:"broker,omitempty"` // configured name; empty for the builtin broker
	Concurrency int    `json:"concurrency,omitempty"`
	// QueueOptions has an empty Type for TypeConcurrent, and a BackoffMs of 0 if the broker does not delay retries.
	protocol.QueueOptions
	// Unsupported describes options that were accepted on a previous broker and that the current
	// broker would reject.
	Unsupported string `json:"unsupported,omitempty"`
	// Warnings describe requested options that have no effect on the broker.
	Warnings []string `json:"warnings,omitempty"`
}
