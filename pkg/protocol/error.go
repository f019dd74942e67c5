package protocol

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
)

// Code identifies a class of error on the wire. docs/reference/errors.md lists the remedy for each code.
type Code string

// Error codes.
const (
	CodeInvalidArgs        Code = "INVALID_ARGS"
	CodeInvalidName        Code = "INVALID_NAME"
	CodeInvalidFilter      Code = "INVALID_FILTER"
	CodeReservedHeader     Code = "RESERVED_HEADER"
	CodePayloadTooLarge    Code = "PAYLOAD_TOO_LARGE"
	CodeQuotaExceeded      Code = "QUOTA_EXCEEDED"
	CodeLimitExceeded      Code = "LIMIT_EXCEEDED"
	CodeExecutionClosed    Code = "EXECUTION_CLOSED"
	CodeUnauthenticated    Code = "UNAUTHENTICATED"
	CodeForbidden          Code = "FORBIDDEN"
	CodeNotFound           Code = "NOT_FOUND"
	CodeConflict           Code = "CONFLICT"
	CodeObserverIDConflict Code = "OBSERVER_ID_CONFLICT"
	CodeObserverNotActive  Code = "OBSERVER_NOT_ACTIVE"
	CodeFunctionNotFound   Code = "FUNCTION_NOT_FOUND"
	CodeFunctionFailed     Code = "FUNCTION_FAILED"
	CodeTimeout            Code = "TIMEOUT"
	CodeUnavailable        Code = "UNAVAILABLE"
	CodeUnsupported        Code = "UNSUPPORTED"
	CodeInternal           Code = "INTERNAL"
)

// status maps each code to the HTTP status used in JetStream error objects, NATS micro headers and
// gateway responses.
var status = map[Code]int{
	CodeInvalidArgs: 400, CodeInvalidName: 400, CodeInvalidFilter: 400,
	CodeReservedHeader: 400, CodePayloadTooLarge: 413, CodeQuotaExceeded: 429,
	CodeLimitExceeded: 429, CodeExecutionClosed: 410, CodeForbidden: 403, CodeNotFound: 404,
	CodeConflict: 409, CodeObserverIDConflict: 409, CodeObserverNotActive: 409,
	CodeFunctionNotFound: 404, CodeFunctionFailed: 502, CodeTimeout: 504,
	CodeUnavailable: 503, CodeUnsupported: 501, CodeInternal: 500, CodeUnauthenticated: 401,
}

// Codes returns all error codes in alphabetical order.
func Codes() []Code { return slices.Sorted(maps.Keys(status)) }

// Status returns the HTTP status for c, or 500 if c is unknown.
func (c Code) Status() int {
	if s, ok := status[c]; ok {
		return s
	}
	return 500
}

// Error is an error with a Code. Its JSON form has the fields code and message.
type Error struct {
	Code    Code   `json:"code"`
	Message string `json:"message"`
}

func (e *Error) Error() string { return string(e.Code) + ": " + e.Message }

// Is reports whether target is an *Error with the same code and either an empty or an equal
// message.
func (e *Error) Is(target error) bool {
	t, ok := target.(*Error)
	return ok && t.Code == e.Code && (t.Message == "" || t.Message == e.Message)
}

// Errorf returns an Error with the given code and a formatted message.
func Errorf(code Code, format string, args ...any) *Error {
	return &Error{Code: code, Message: fmt.Sprintf(format, args...)}
}

// AsError returns the first *Error in err's chain. If there is none, it converts
// context.DeadlineExceeded to TIMEOUT and any other error to INTERNAL, keeping the text. It returns
// nil if err is nil.
func AsError(err error) *Error {
	if err == nil {
		return nil
	}
	if e, ok := errors.AsType[*Error](err); ok {
		return e
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return &Error{Code: CodeTimeout, Message: err.Error()}
	}
	return &Error{Code: CodeInternal, Message: err.Error()}
}

// CodeOf returns the code of the first *Error in err's chain, or "" if there is none.
func CodeOf(err error) Code {
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Code
	}
	return ""
}

// errorBody is the body of an error reply. It includes a JetStream error object so that JetStream
// client libraries report a failed publish.
type errorBody struct {
	Error   *jsError `json:"error"`
	Code    Code     `json:"code"`
	Message string   `json:"message"`
}

type jsError struct {
	Code        int    `json:"code"`
	ErrCode     int    `json:"err_code,omitempty"`
	Description string `json:"description"`
}

// MarshalErrorBody encodes e as the body of an error reply.
func MarshalErrorBody(e *Error) []byte {
	b, err := json.Marshal(errorBody{
		Error: &jsError{Code: e.Code.Status(), Description: e.Error()},
		Code:  e.Code, Message: e.Message,
	})
	if err != nil {
		return []byte(`{"code":"INTERNAL","message":"an error could not be encoded"}`)
	}
	return b
}

// ParseErrorBody decodes the error in a reply body. It returns nil if the body is not an error.
func ParseErrorBody(body []byte) *Error {
	var b errorBody
	if isJSON := json.Unmarshal(body, &b) == nil; isJSON && b.Error != nil && b.Code != "" {
		return &Error{Code: b.Code, Message: b.Message}
	}
	return nil
}
