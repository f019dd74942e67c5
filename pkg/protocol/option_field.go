package protocol

import (
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/waybill-mq/waybill/pkg/x/typed"
)

// Optional is an option whose zero value is a valid setting. In JSON it is the value itself, or null if it is unset.
type Optional[T comparable] struct {
	Value T
	IsSet bool
}

// Some returns an Optional that is set to value.
func Some[T comparable](value T) Optional[T] { return Optional[T]{value, true} }

// MarshalJSON implements json.Marshaler.
func (o Optional[T]) MarshalJSON() ([]byte, error) {
	if !o.IsSet {
		return []byte("null"), nil
	}
	return json.Marshal(o.Value)
}

// UnmarshalJSON implements json.Unmarshaler.
func (o *Optional[T]) UnmarshalJSON(b []byte) error {
	*o = Optional[T]{IsSet: string(b) != "null"}
	return json.Unmarshal(b, &o.Value)
}

// optionField is one field of a QueueOptions value.
type optionField struct {
	*OptionDefinition
	value reflect.Value
}

// fields yields each field of o.
func (o *QueueOptions) fields(yield func(optionField) bool) {
	all := reflect.ValueOf(o).Elem()
	for i := range optionDefinitions {
		if !yield(optionField{&optionDefinitions[i], all.Field(i)}) {
			return
		}
	}
}

func (f optionField) isSet() bool { return !f.value.IsZero() }

// number returns the value of an integer field.
func (f optionField) number() int64 {
	switch {
	case f.value.CanInt():
		return f.value.Int()
	case f.value.CanUint():
		return int64(f.value.Uint())
	default:
		return f.value.Field(0).Int() // Optional.Value
	}
}

func (f optionField) isValid() bool {
	isInRange := func(n int64) bool { return f.Type.Min <= n && n <= f.Type.Max }
	switch text := f.value.String(); f.Type.Form {
	case FormBoolean:
		return true
	case FormChoice:
		return slices.Contains(f.Type.Choices, text)
	case FormPayloadField:
		return isInRange(int64(len(text))) && strings.TrimSpace(text) == text
	case FormRate:
		return text != "" && RateLimit(text).Validate() == nil
	case FormRetention:
		d, isDuration := Retention(text).Duration()
		return Retention(text) == RetentionForever || isDuration && isInRange(d.Milliseconds())
	default:
		return isInRange(f.number())
	}
}

func (f optionField) set(value json.RawMessage) error {
	if string(value) == "null" {
		f.value.SetZero()
		return nil
	}
	parsed, cause := f.parse(value)
	if cause != nil {
		return Errorf(CodeInvalidArgs, "invalid %s %.64s: %v", f.Name, value, cause)
	}
	if json.Unmarshal(parsed, f.value.Addr().Interface()) != nil || !f.isValid() {
		return f.invalid(value)
	}
	return nil
}

// parse converts a JSON string such as "30s" to the JSON type of the field, or returns the cause for which the text is
// invalid. It returns any other value unchanged.
func (f optionField) parse(value json.RawMessage) (_ json.RawMessage, cause error) {
	var text string
	if isText := json.Unmarshal(value, &text) == nil; !isText {
		return value, nil
	}
	switch f.Type.Form {
	case FormChoice, FormPayloadField:
	case FormInteger, FormDuration, FormSize:
		n, err := typed.ParseNamedInt(f.Name, text)
		return strconv.AppendInt(nil, n, 10), err
	case FormBoolean:
		isSet, err := typed.ParseBool(text)
		return strconv.AppendBool(nil, isSet), err
	case FormRate:
		if typed.Word(text) != string(RateLimitNone) {
			_, cause = typed.ParseRateLimit(text)
		}
	case FormRetention:
		if _, err := typed.ParseDuration(text); err != nil && typed.Word(text) != string(RetentionForever) {
			cause = fmt.Errorf("%w; or use %s", err, RetentionForever)
		}
	}
	return value, cause
}

func (f optionField) encode() json.RawMessage {
	value, _ := json.Marshal(f.value.Interface()) //nolint:errchkjson // the fields are strings, numbers and booleans
	return value
}

func (f optionField) invalid(value json.RawMessage) error {
	var allowed string
	switch f.Type.Form {
	case FormInteger, FormDuration, FormSize:
		allowed = fmt.Sprintf("a whole number from %d to %d", f.Type.Min, f.Type.Max)
	case FormChoice:
		allowed = joinWithOr(f.Type.Choices)
	case FormRate:
		allowed = rateLimitForms
	default:
		allowed = f.Values()
	}
	return Errorf(CodeInvalidArgs, "invalid %s %.64s: must be %s", f.Name, value, allowed)
}

// joinWithOr returns a list such as "a, b or c".
func joinWithOr(words []string) string {
	if last := len(words) - 1; last > 0 {
		return strings.Join(words[:last], ", ") + " or " + words[last]
	}
	return strings.Join(words, "")
}
