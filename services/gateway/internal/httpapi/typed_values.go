package httpapi

import (
	"bytes"
	"cmp"
	"encoding/json"
	"encoding/json/jsontext"
	"fmt"
	"strings"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/typed"
)

const formatDateTime = "date-time"

// isTyped reports whether the values of a schema have several text forms.
func isTyped(s *huma.Schema) bool {
	return s != nil && (s.Type == huma.TypeInteger || s.Type == huma.TypeNumber || s.Type == huma.TypeBoolean ||
		s.Type == huma.TypeString && (s.Format == formatDateTime || len(s.Enum) > 0))
}

// parseTyped returns the value that text means for a parameter or field whose schema is typed, in the form that huma
// accepts. location is its name in the error.
func parseTyped(location, name, text string, s *huma.Schema) (value any, _ *Problem) {
	var err error
	switch {
	case s.Type == huma.TypeInteger:
		value, err = typed.ParseNamedInt(name, text)
	case s.Type == huma.TypeNumber: // the only such fields are the rates of tasks
		value, err = typed.ParsePerSecond(text)
	case s.Type == huma.TypeBoolean:
		value, err = typed.ParseBool(text)
	case s.Format != formatDateTime:
		value = typed.Word(text) // huma checks the choice
	case name == "since" || name == "until":
		value, err = formatTime(typed.ParsePastTime(text, meshtime.Now()))
	default:
		value, err = formatTime(typed.ParseTime(text))
	}
	if err == nil {
		return value, nil
	}
	p := problemOf(protocol.Errorf(protocol.CodeInvalidArgs, "invalid %s: %v", name, err))
	p.Errors = append(p.Errors, redactDetail(&huma.ErrorDetail{Message: err.Error(), Location: location + "." + name, Value: fmt.Sprintf("%.200s", text)}))
	return nil, p
}

func formatTime(at time.Time, err error) (string, error) { return at.Format(time.RFC3339Nano), err }

// parseParameters returns middleware that rewrites the typed query parameters and headers of a request for huma.
func parseParameters(api huma.API) func(huma.Context, func(huma.Context)) {
	return func(ctx huma.Context, next func(huma.Context)) {
		var rewritten map[string]string
		for _, param := range ctx.Operation().Parameters {
			text := ""
			if isTyped(param.Schema) {
				text = parameterOf(ctx, param)
			}
			if text == "" {
				continue
			}
			value, p := parseTyped(param.In, param.Name, text, param.Schema)
			if p != nil {
				_ = huma.WriteErr(api, ctx, p.Status, p.Detail, p) // fails only if the client has disconnected
				return
			}
			if rewritten == nil {
				rewritten = map[string]string{}
				ctx = rewrittenContext{ctx, rewritten}
			}
			rewritten[param.Name] = fmt.Sprint(value)
		}
		next(ctx)
	}
}

func parameterOf(ctx huma.Context, param *huma.Param) string {
	if param.In == "header" {
		return ctx.Header(param.Name)
	}
	return ctx.Query(param.Name)
}

// rewrittenContext replaces the values of some query parameters and headers. No operation has both under one name.
type rewrittenContext struct {
	humaContext
	values map[string]string
}

// Query implements huma.Context.
func (c rewrittenContext) Query(name string) string {
	return cmp.Or(c.values[name], c.humaContext.Query(name))
}

// Header implements huma.Context.
func (c rewrittenContext) Header(name string) string {
	return cmp.Or(c.values[name], c.humaContext.Header(name))
}

// Unwrap supports humago.Unwrap.
func (c rewrittenContext) Unwrap() huma.Context { return c.humaContext }

// bodyRewriter rewrites the typed fields of one JSON body for huma. It does not decode payloads or message headers.
type bodyRewriter struct {
	schemas huma.Registry
	decoder *jsontext.Decoder
	data    []byte
	result  []byte // the rewritten form of data[:copied]
	copied  int64
	problem *Problem

	refusesNull bool
}

// parseBody returns a JSON body in which text such as "30s" is replaced by the value that the schema requires. It returns a
// problem for a null field if refusesNull(op), and leaves syntax errors for huma to report.
func parseBody(schemas huma.Registry, op *huma.Operation, data []byte) ([]byte, *Problem) {
	r := bodyRewriter{schemas: schemas, decoder: jsontext.NewDecoder(bytes.NewBuffer(data), json.DefaultOptionsV1()), data: data, refusesNull: refusesNull(op)}
	if !r.value("", op.RequestBody.Content[plainJSON].Schema) || r.result == nil {
		return data, r.problem
	}
	return append(r.result, data[r.copied:]...), nil
}

// value reads the next value, whose schema may be nil, and reports whether it has no error.
func (r *bodyRewriter) value(name string, s *huma.Schema) bool {
	if s != nil && s.Ref != "" {
		s = r.schemas.SchemaFromRef(s.Ref)
	}
	switch kind := r.decoder.PeekKind(); {
	case s != nil && (kind == '{' && len(s.Properties) > 0 || kind == '[' && s.Items != nil):
		return r.members(name, s, kind)
	case isTyped(s) && (kind == '"' || kind == '0' && s.Format == formatDateTime):
		return r.scalar(name, s)
	default:
		return r.decoder.SkipValue() == nil
	}
}

func (r *bodyRewriter) members(name string, s *huma.Schema, kind jsontext.Kind) bool {
	_, err := r.decoder.ReadToken()
	for err == nil && r.decoder.PeekKind() != '}' && r.decoder.PeekKind() != ']' {
		member := s.Items
		if kind == '{' {
			token, err := r.decoder.ReadToken()
			if err != nil {
				return false
			}
			name = token.String()
			member = propertyOf(s, name)
		}
		if r.refusesNull && r.decoder.PeekKind() == 'n' {
			r.problem = nullProblem(name)
			return false
		}
		if !r.value(name, member) {
			return false
		}
	}
	_, err = r.decoder.ReadToken()
	return err == nil
}

// propertyOf returns the schema of a field, or nil. Like huma and the decoder, it ignores the case of the name.
func propertyOf(s *huma.Schema, name string) *huma.Schema {
	if property, isExact := s.Properties[name]; isExact {
		return property
	}
	for known, property := range s.Properties {
		if strings.EqualFold(known, name) {
			return property
		}
	}
	return nil
}

func (r *bodyRewriter) scalar(name string, s *huma.Schema) bool {
	raw, err := r.decoder.ReadValue()
	text := string(raw)
	if err != nil || raw.Kind() == '"' && json.Unmarshal(raw, &text) != nil {
		return false
	}
	var value any
	if value, r.problem = parseTyped("body", name, text, s); r.problem != nil {
		return false
	}
	encoded, err := json.Marshal(value)
	end := r.decoder.InputOffset()
	r.result, r.copied = append(append(r.result, r.data[r.copied:end-int64(len(raw))]...), encoded...), end
	return err == nil
}
