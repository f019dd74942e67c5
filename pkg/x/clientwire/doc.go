// Package clientwire defines the subjects and messages that an SDK exchanges with the services, as specified in
// docs/reference/protocol.md. That wire format is stable, but the Go API of the packages in pkg/x is not.
package clientwire
