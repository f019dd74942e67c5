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
	name    string // in JSON
	pointer any
	allowed string // describes the valid values
	isValid func() bool
}

func enumField[T ~string](name string, p *T, values ...T) optionField {
	words := make([]string, len(values))
	for i, v := range values {
		words[i] = string(v)
	}
	last := len(words) - 1
	return optionField{name, p, strings.Join(words[:last], ", ") + " or " + words[last], func() bool { return slices.Contains(values, *p) }}
}

func numberField[T uint8 | int | int64](name string, p *T, low, high T) optionField {
	return optionField{name, p, fmt.Sprintf("a whole number from %d to %d", low, high), func() bool { return low <= *p && *p <= high }}
}

func payloadField(name string, p *string) optionField {
	isValid := func() bool { return *p != "" && len(*p) <= MaxGroup && strings.TrimSpace(*p) == *p }
	return optionField{name, p, fmt.Sprintf("the name of a payload field, 1 to %d bytes", MaxGroup), isValid}
}

func rateField(name string, p *RateLimit) optionField {
	return optionField{name, p, rateLimitForms, func() bool { return *p != "" && p.Validate() == nil }}
}

// storedIn returns f for a value that is inside the given Optional.
func (f optionField) storedIn(optional any) optionField {
	f.pointer = optional
	return f
}

func (f optionField) isSet() bool { return !reflect.ValueOf(f.pointer).Elem().IsZero() }

func (f optionField) set(value json.RawMessage) error {
	if string(value) == "null" {
		reflect.ValueOf(f.pointer).Elem().SetZero()
		return nil
	}
	parsed, cause := f.parse(value)
	if cause != nil {
		return Errorf(CodeInvalidArgs, "invalid %s %.64s: %v", f.name, value, cause)
	}
	if json.Unmarshal(parsed, f.pointer) != nil || !f.isValid() {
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
	switch f.pointer.(type) {
	case *uint8, *int, *int64, *Optional[int64]:
		n, err := typed.ParseNamedInt(f.name, text)
		return strconv.AppendInt(nil, n, 10), err
	case *Optional[bool]:
		isSet, err := typed.ParseBool(text)
		return strconv.AppendBool(nil, isSet), err
	case *RateLimit:
		if typed.Word(text) != string(RateLimitNone) {
			_, cause = typed.ParseRateLimit(text)
		}
	case *Retention:
		if _, err := typed.ParseDuration(text); err != nil && typed.Word(text) != string(RetentionForever) {
			cause = fmt.Errorf("%w; or use %s", err, RetentionForever)
		}
	}
	return value, cause
}

func (f optionField) encode() json.RawMessage {
	value, _ := json.Marshal(f.pointer) //nolint:errchkjson // the fields are strings, numbers and booleans
	return value
}

func (f optionField) invalid(value json.RawMessage) error {
	return Errorf(CodeInvalidArgs, "invalid %s %.64s: must be %s", f.name, value, f.allowed)
}
