package exactjson_test

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/internal/exactjson"
)

type policy struct {
	KeepDays int `json:"keep_days"`
}

type optional struct {
	Pointer *policy   `json:"pointer"`
	Zero    policy    `json:"zero,omitzero"`
	Empty   []policy  `json:"empty,omitempty"`
	At      time.Time `json:"at,omitzero"`
	Ignored int       `json:"-"`
}

// sparse omits its field without a tag.
type sparse struct{ Count int }

func (s sparse) MarshalJSON() ([]byte, error) {
	if s.Count == 0 {
		return []byte("{}"), nil
	}
	return json.Marshal(map[string]int{"Count": s.Count})
}

// missingField returns the path of the field that all decoders report as missing, or "" if they all accept data.
func missingField[T any](data string) string {
	_, exact := exactjson.Unmarshal[T]([]byte(data))
	_, known := exactjson.UnmarshalKnown[T]([]byte(data))
	_, standard := exactjson.UnmarshalStandard[T]([]byte(data))
	if fmt.Sprint(exact) != fmt.Sprint(known) || fmt.Sprint(exact) != fmt.Sprint(standard) {
		return fmt.Sprintf("the decoders differ: %v; %v; %v", exact, known, standard)
	}
	return pathOf(exact)
}

func pathOf(err error) string {
	if err == nil {
		return ""
	}
	path, _, _ := strings.Cut(err.Error(), ": the field is missing")
	return path
}

func TestUnmarshal_RefusesMissingRequiredField(t *testing.T) {
	for i, c := range []struct{ got, want string }{
		{missingField[policy](`{}`), "keep_days"},
		{missingField[struct{ policy }](`{}`), "keep_days"},
		{missingField[box[policy]](`{}`), "v"},
		{missingField[box[[]int]](`{}`), "v"},
		{missingField[box[any]](`{}`), "v"},
		{missingField[box[time.Time]](`{}`), "v"},
		{missingField[box[policy]](`{"v":{}}`), "v.keep_days"},
		{missingField[map[string]policy](`{"a":{}}`), "a.keep_days"},
		{missingField[optional](`{"pointer":{}}`), "pointer.keep_days"},
		{missingField[optional](`{"zero":{}}`), "zero.keep_days"},
		{missingField[optional](` {"empty": [{"keep_days":1}, {}]} `), "empty[1].keep_days"},

		{missingField[policy](`{"keep_days":0}`), ""},
		{missingField[optional](`{}`), ""},
		{missingField[optional](`{"pointer":null}`), ""},
		{missingField[box[any]](`{"v":null}`), ""},
		{missingField[box[[]byte]](`{"v":"AA=="}`), ""},
		{missingField[defaulted](`{}`), ""},
		{missingField[box[sparse]](`{"v":` + send(sparse{}) + `}`), ""},
	} {
		if c.got != c.want {
			t.Errorf("case %d: got the missing field %q, want %q", i, c.got, c.want)
		}
	}
}

func missingStandard[T any](data string) string {
	_, err := exactjson.UnmarshalStandard[T]([]byte(data))
	return pathOf(err)
}

func TestUnmarshalStandard_AcceptsFormsOfEncodingJSON(t *testing.T) {
	for i, c := range []struct{ got, want string }{
		{missingStandard[policy](`{"KEEP_DAYS":1,"new":2,"new":3}`), ""},
		{missingStandard[box[[]policy]](`{"v":null}`), ""},
		{missingStandard[box[json.RawMessage]](`{"v":null}`), ""},
		{missingStandard[optional](`{"zero":null}`), ""},
		{missingStandard[struct{}](`null`), ""},
		{missingStandard[[1]policy](`[{"keep_days":1},{}]`), ""},
		{missingStandard[struct{ *Plain }](`{}`), ""},

		{missingStandard[policy](`null`), "keep_days"},
		{missingStandard[policy](`{"keep_days":null}`), "keep_days"},
		{missingStandard[box[time.Time]](`{"v":null}`), "v"},
	} {
		if c.got != c.want {
			t.Errorf("case %d: got the missing field %q, want %q", i, c.got, c.want)
		}
	}
}
