package driverutil

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// Identity identifies a broker in metadata, errors and logs.
type Identity struct {
	ID          string // the name used in the router's persisted state
	DisplayName string // the name shown to users
	Address     string // without the password
}

// Errorf returns an error with the given code. The message is "broker <name> at <address>" followed
// by the formatted text, so format should begin with a verb.
func (i Identity) Errorf(code protocol.Code, format string, args ...any) error {
	return protocol.Errorf(code, "broker %s at %s %s", i.DisplayName, i.Address, fmt.Sprintf(format, args...))
}

// ConnectError returns the error for a broker that cannot be reached when it is opened.
func (i Identity) ConnectError(err error) error {
	return i.Errorf(protocol.CodeUnavailable, "cannot be reached: %s%s", DescribeDialError(err), protocolHint(err))
}

// protocolHint returns advice for a connection that was accepted but may have reached the wrong
// service. It returns "" if the dial failed or the cause is known.
func protocolHint(err error) string {
	opErr, isNet := errors.AsType[*net.OpError](err)
	_, untrusted := errors.AsType[*tls.CertificateVerificationError](err)
	_, noTLS := errors.AsType[tls.RecordHeaderError](err)
	if isNet && opErr.Op == "dial" || untrusted || noTLS || isCertificateRejected(err) {
		return ""
	}
	return "; if the port or the TLS setting does not match the broker, correct the address"
}

// AuthError returns the error for a broker that is reachable but denies access.
func (i Identity) AuthError(err error) error {
	return i.Errorf(protocol.CodeForbidden, "denied access (%v); set a valid user and password in the configured address, or a cert_file that the broker accepts as a login, and grant the permissions listed in the broker's guide", err)
}

// UnavailableError returns the error for a broker that became unreachable after it was opened.
func (i Identity) UnavailableError(err error) error {
	return i.Errorf(protocol.CodeUnavailable, "cannot be reached (%s); retry when it is available", DescribeDialError(err))
}

// FullError returns the UNAVAILABLE error for a write that a limit of the broker prevents. It matches
// driver.ErrFull. The text is formatted as for Errorf, and should name the limit and the remedy.
func (i Identity) FullError(format string, args ...any) error {
	return fullError{i.Errorf(protocol.CodeUnavailable, format, args...)}
}

// fullError makes a coded error match driver.ErrFull.
type fullError struct{ error }

// Unwrap returns the coded error and driver.ErrFull.
func (e fullError) Unwrap() []error { return []error{e.error, driver.ErrFull} }

// PartlyStored returns the write error for a topic publish that one queue refused with cause, while the
// topic's other queues may have stored it. The error matches cause and driver.ErrUnconfirmed.
func PartlyStored(cause error) error { return partlyStoredError{cause} }

// partlyStoredError omits the text of driver.ErrUnconfirmed, which blames a lost connection.
type partlyStoredError struct{ cause error }

func (e partlyStoredError) Error() string {
	return "at least one of the topic's queues refused it: " + protocol.AsError(e.cause).Message
}

// Unwrap returns the cause and driver.ErrUnconfirmed.
func (e partlyStoredError) Unwrap() []error { return []error{e.cause, driver.ErrUnconfirmed} }

var errTimeout = errors.New("no response from the broker")

// normalizeTimeout replaces any timeout error with errTimeout. Client libraries report timeouts in
// different ways, some only as text.
func normalizeTimeout(err error) error {
	if _, several := errors.AsType[*addressesError](err); several {
		return err
	}
	netErr, isNet := errors.AsType[net.Error](err)
	if isNet && netErr.Timeout() || errors.Is(err, context.DeadlineExceeded) || err != nil && strings.Contains(err.Error(), "i/o timeout") {
		return errTimeout
	}
	return err
}

// Wrap returns err as an UNAVAILABLE error that names the broker and the failed operation. It
// returns err unchanged if it is nil or already has a code.
func (i Identity) Wrap(operation string, err error) error {
	if _, coded := errors.AsType[*protocol.Error](err); err == nil || coded {
		return err
	}
	return protocol.Errorf(protocol.CodeUnavailable, "broker %s at %s: %s: %v", i.DisplayName, i.Address, operation, normalizeTimeout(err))
}

// ParseVersion returns the major and minor numbers of a version, or zeros if text is invalid.
func ParseVersion(text string) (major, minor int) {
	parts := strings.SplitN(text, ".", 3)
	if len(parts) < 2 {
		return 0, 0
	}
	major, err := strconv.Atoi(parts[0])
	if err != nil {
		return 0, 0
	}
	minor, err = strconv.Atoi(parts[1])
	if err != nil {
		return 0, 0
	}
	return major, minor
}
