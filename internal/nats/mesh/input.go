package mesh

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"reflect"
	"strings"

	"github.com/waybill-mq/waybill/internal/security/admission"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// unknownFieldPrefix starts the text of a json.Decoder's error for an unknown field, which has no type.
const unknownFieldPrefix = "json: unknown field "

// ReadInput decodes input, the arguments of a call to the function named id, and stores the result
// in into. The input must be a JSON object without unknown fields; empty input counts as an empty
// object. Invalid input yields INVALID_ARGS, or the error of admission.Measure.
func ReadInput(id string, input []byte, into any) error {
	if len(input) == 0 {
		return nil
	}
	if _, err := admission.Measure(input, reflect.TypeOf(into)); err != nil {
		return err
	}
	d := json.NewDecoder(bytes.NewReader(input))
	d.DisallowUnknownFields()
	err := d.Decode(into)
	if err == nil {
		if _, end := d.Token(); errors.Is(end, io.EOF) {
			return nil
		}
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid input for %s: must be a single JSON object", id)
	}
	typeErr, isType := errors.AsType[*json.UnmarshalTypeError](err)
	switch field, unknown := strings.CutPrefix(err.Error(), unknownFieldPrefix); {
	case unknown:
		return protocol.Errorf(protocol.CodeInvalidArgs, "%s has no argument %.100s; remove it or check its spelling", id, field)
	case isType && typeErr.Field == "":
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid input for %s: got a JSON %s, must be an object", id, typeErr.Value)
	case isType:
		name := typeErr.Field[strings.LastIndex(typeErr.Field, ".")+1:]
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid argument %s for %s: got a JSON %s, must be of type %s", name, id, typeErr.Value, typeErr.Type)
	default:
		return protocol.Errorf(protocol.CodeInvalidArgs, "failed to parse input for %s: %v", id, err)
	}
}
