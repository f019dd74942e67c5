package httpapi

import (
	"net/http"
	"strings"
	"sync"

	"github.com/danielgtaylor/huma/v2"

	"github.com/waybill-mq/waybill/internal/security/admission"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/redact"
)

// Problem is an HTTP error response in RFC 9457 format. It holds the Waybill error code and
// message, and any validation errors.
type Problem struct { //nolint:errname // the name follows RFC 9457
	Title  string              `json:"title" doc:"The HTTP status text."`
	Status int                 `json:"status" doc:"The HTTP status."`
	Code   protocol.Code       `json:"code" doc:"The Waybill error code. See docs/reference/errors.md for remedies."`
	Detail string              `json:"detail" doc:"The cause of the error and its remedy."`
	Errors []*huma.ErrorDetail `json:"errors,omitempty" doc:"The first 20 validation errors, with their locations in the request."`
}

// Error returns the detail message.
func (p *Problem) Error() string { return p.Detail }

// GetStatus returns the HTTP status code.
func (p *Problem) GetStatus() int { return p.Status }

// ContentType always returns application/problem+json.
func (p *Problem) ContentType(string) string { return problemJSON }

const (
	plainJSON   = "application/json"
	problemJSON = "application/problem+json"

	maxValidationErrors = 20
	maxValidationText   = 512 // bytes
)

// problemOf converts err to a Problem. It returns nil if err is nil.
func problemOf(err error) *Problem {
	e := protocol.AsError(err)
	if e == nil {
		return nil
	}
	status := e.Code.Status()
	return &Problem{Title: http.StatusText(status), Status: status, Code: e.Code, Detail: admission.Shorten(e.Message, admission.MaxErrorBytes)}
}

// newProblem returns the Problem for a request that huma rejected before it reached its operation.
func newProblem(status int, message string, errs ...error) huma.StatusError {
	code := codeOf(status)
	p := problemOf(protocol.Errorf(code, "%s", message))
	for _, err := range errs {
		switch e := err.(type) { //nolint:errorlint // huma never wraps these errors
		case nil:
		case *Problem:
			return e
		case huma.ErrorDetailer:
			p.Errors = append(p.Errors, redactDetail(e.ErrorDetail()))
		default:
			p.Errors = append(p.Errors, redactDetail(&huma.ErrorDetail{Message: err.Error()}))
		}
		if len(p.Errors) == maxValidationErrors {
			break
		}
	}
	return p
}

// redactDetail keeps a validation error from echoing secrets or long texts in the request body.
func redactDetail(detail *huma.ErrorDetail) *huma.ErrorDetail {
	detail.Message, detail.Location = admission.Shorten(detail.Message, maxValidationText), admission.Shorten(detail.Location, maxValidationText)
	if strings.HasPrefix(detail.Location, "body") {
		detail.Value = nil // after a syntax error, it is the whole body
	} else if text, isText := detail.Value.(string); isText {
		detail.Value = redact.Text(text)
	}
	return detail
}

// codeOf maps a status from huma to an error code. The response uses the status of that code, which
// may differ.
func codeOf(status int) protocol.Code {
	switch {
	case status == http.StatusRequestEntityTooLarge:
		return protocol.CodePayloadTooLarge
	case status == http.StatusRequestTimeout:
		return protocol.CodeTimeout
	case status == http.StatusNotFound:
		return protocol.CodeNotFound
	case status >= http.StatusInternalServerError:
		return protocol.CodeInternal
	default:
		return protocol.CodeInvalidArgs
	}
}

// replaceErrors makes huma return errors as Problem values. Huma supports this only through a
// global variable.
var replaceErrors = sync.OnceFunc(func() { huma.NewError = newProblem })

// writeProblem writes p as the response of a handler outside huma.
func writeProblem(w http.ResponseWriter, p *Problem) { writeJSON(w, p.Status, problemJSON, p) }

// WriteError writes err as a Problem.
func WriteError(w http.ResponseWriter, err error) { writeProblem(w, problemOf(err)) }
