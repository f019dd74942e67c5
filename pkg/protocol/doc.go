// Package protocol defines the parts of Waybill's wire protocol that applications use: error codes, queue
// options, headers, outcomes and limits. docs/reference/protocol.md specifies the protocol.
//
// In this documentation, "A → B" means that a request of type A receives a reply of type B, or an
// error body that [ParseErrorBody] decodes. Fields whose names end in Ms are in milliseconds.
//
// The protocol is versioned by subject prefix (wb.v1.) and changes only by adding fields. Clients must
// ignore unknown fields in replies, events and deliveries. The mesh refuses a client's request that has
// an unknown field, so omit the fields that you do not use.
package protocol
