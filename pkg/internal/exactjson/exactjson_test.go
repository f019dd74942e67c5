package exactjson_test

import (
	"encoding/json"
	"math"
	"math/big"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/google/uuid"
	"pgregory.net/rapid"

	"github.com/waybill-mq/waybill/pkg/internal/exactjson"
	"github.com/waybill-mq/waybill/pkg/x/testseed"
)

func TestMain(m *testing.M) {
	testseed.ConfigureRapid()
	m.Run()
}

type box[T any] struct {
	V T `json:"v"`
}

type item struct {
	Name  string  `json:"name,omitempty"`
	Price float32 `json:"price,omitzero"`
}

type Plain struct {
	Flag   bool
	Small  int8
	Signed int64
	Large  uint64
	Quoted *int64 `json:",string"`
	Float  float64
	Bytes  []byte
	Pair   [2]uint8
	Items  []*item
	ByName map[string][]string
	ByID   map[int16]item
}

type record struct {
	Plain
	At      time.Time
	Dynamic any
}

// masked loses its value when it is marshaled.
type masked string

func (masked) MarshalText() ([]byte, error) { return []byte("***"), nil }

// defaulted has the usual unmarshaler for defaults, which ignores unknown fields.
type defaulted struct {
	Copies float32 `json:"copies,omitempty"`
}

func (d *defaulted) UnmarshalJSON(data []byte) error {
	type plain defaulted
	d.Copies = 1
	return json.Unmarshal(data, (*plain)(d))
}

// stamped inherits the methods of time.Time, which ignore Note.
type stamped struct {
	time.Time
	Note string
}

type node struct{ Next *node }

func nested(depth int, leaf *rapid.Generator[any]) *rapid.Generator[any] {
	if depth == 0 {
		return leaf
	}
	child := nested(depth-1, leaf)
	return rapid.OneOf(leaf, rapid.SliceOfN(child, 0, 3).AsAny(), rapid.MapOfN(rapid.String(), child, 0, 3).AsAny())
}

var jsonLeaf = rapid.OneOf(rapid.Just[any](nil), rapid.Bool().AsAny(), rapid.Float64().AsAny(), rapid.String().AsAny())

func TestRoundTrip_RestoresGeneratedValues(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		zone := time.FixedZone("", 60*rapid.IntRange(-720, 720).Draw(t, "offset"))
		want := record{
			Plain:   rapid.Make[Plain]().Draw(t, "plain"),
			At:      time.Unix(0, rapid.Int64().Draw(t, "at")).In(zone),
			Dynamic: nested(3, jsonLeaf).Draw(t, "dynamic"),
		}
		data, err := exactjson.Marshal(want)
		if err != nil {
			t.Fatal(err)
		}
		indented, _ := json.MarshalIndent(json.RawMessage(data), " ", "\t")
		for _, form := range [][]byte{data, indented} {
			got, err := exactjson.Unmarshal[record](form)
			if diff := cmp.Diff(want, got, cmpopts.EquateEmpty()); err != nil || diff != "" {
				t.Fatalf("%s: got the error %v and (-want +got):\n%s", form, err, diff)
			}
		}
		var standard record
		err = json.Unmarshal(data, &standard)
		if diff := cmp.Diff(want, standard, cmpopts.EquateEmpty()); err != nil || diff != "" {
			t.Fatalf("encoding/json read %s with the error %v and (-want +got):\n%s", data, err, diff)
		}
	})
}

func TestRoundTrip_RestoresOrRefusesArbitraryValues(t *testing.T) {
	leaf := rapid.OneOf(jsonLeaf, rapid.Int().AsAny(), rapid.Float32().AsAny(),
		rapid.Map(rapid.SliceOf(rapid.Byte()), func(b []byte) any { return string(b) }),
		rapid.SampledFrom([]any{math.NaN(), time.Unix(1, 0), []byte("a"), item{}, (*int)(nil), json.Number("1")}))
	rapid.Check(t, func(t *rapid.T) {
		want := box[any]{nested(2, leaf).Draw(t, "value")}
		data, err := exactjson.Marshal(want)
		if err != nil {
			if !strings.HasPrefix(err.Error(), "v") {
				t.Fatalf("got %v, want a path that starts with v", err)
			}
			return
		}
		if got, err := exactjson.Unmarshal[box[any]](data); err != nil || !cmp.Equal(got, want, cmpopts.EquateEmpty()) {
			t.Fatalf("got %#v, %v; want %#v", got, err, want)
		}
	})
}

func TestUnmarshal_AcceptsIntegerAsFloatOnlyIfExact(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		n := rapid.Int64().Draw(t, "n")
		want, accuracy := big.NewInt(n).Float64()
		got, err := exactjson.Unmarshal[float64](strconv.AppendInt(nil, n, 10))
		if (err == nil) != (accuracy == big.Exact) || err == nil && got != want {
			t.Fatalf("got %v, %v; want %v, which is %v", got, err, want, accuracy)
		}
	})
}

// send returns the JSON of a field with this value, or the error.
func send[T any](value T) string {
	data, err := exactjson.Marshal(box[T]{value})
	if err != nil {
		return err.Error()
	}
	return string(data[len(`{"v":`) : len(data)-1])
}

// receive decodes a field, and returns its JSON or the error.
func receive[T any](data string) string {
	got, err := exactjson.Unmarshal[box[T]]([]byte(`{"v":` + data + `}`))
	if err != nil {
		return err.Error()
	}
	return send(got.V)
}

func TestMarshal_UsesSharedForms(t *testing.T) {
	now := time.Now()
	for _, c := range []struct{ got, want string }{
		{send([]int(nil)), `[]`},
		{send(map[string]int(nil)), `{}`},
		{send([]byte(nil)), `""`},
		{send([]byte{0xfb, 0xff}), `"+/8="`},
		{send(uint64(math.MaxUint64)), `18446744073709551615`},
		{send(float64(1 << 62)), `4.611686018427388e+18`},
		{send(math.Copysign(0, -1)), `-0.0`},
		{send("<a>"), `"<a>"`},
		{send(stamped{Time: now}), strconv.Quote(now.Format(time.RFC3339Nano))},
		{send(big.NewRat(1, 2)), `"1/2"`},
		{send(net.IP{10, 0, 0, 1}), `"10.0.0.1"`},
		{send(map[netip.Addr]uuid.UUID{netip.IPv6Loopback(): {}}), `{"::1":"` + uuid.Nil.String() + `"}`},
		{send(struct{ item }{item{Name: "a"}}), `{"name":"a"}`},
		{send(struct{ unset int }{unset: 0}), `{}`},
		{receive[json.RawMessage](`{"a": 1e999}`), `{"a": 1e999}`},
		{receive[json.Number](`1.10`), `1.10`},
		{receive[[]float32](`[1, 0.1, 0.10000000149011612]`), `[1,0.1,0.1]`},
		{receive[int](`2.0`), `2`},
		{receive[string](`"\ud83d\ude00\ufffd\\ud800"`), "\"😀\ufffd\\\\ud800\""},
		{receive[defaulted](`{}`), `{"copies":1}`},
	} {
		if c.got != c.want {
			t.Errorf("got %s, want %s", c.got, c.want)
		}
	}
}

func TestUnmarshal_TruncatesTime(t *testing.T) {
	got, err := exactjson.Unmarshal[time.Time]([]byte(`"2027-01-01T00:00:00.1234567899Z"`))
	if err != nil || got.Nanosecond() != 123456789 {
		t.Errorf("got %v, %v; want 123456789 ns", got, err)
	}
}

func TestUnmarshalKnown_IgnoresOnlyUnknownFields(t *testing.T) {
	type result struct {
		Items  map[string][]*item
		Custom defaulted
	}
	got, err := exactjson.UnmarshalKnown[result]([]byte(`{"new":{},"Items":{"a":[{"new":1,"name":"pen"}]},"Custom":{"new":1}}`))
	if err != nil || got.Items["a"][0].Name != "pen" {
		t.Errorf("got %+v, %v; want the known fields", got, err)
	}
	if _, err := exactjson.UnmarshalKnown[item]([]byte(`{"name":1}`)); err == nil {
		t.Error("got no error for a field of another type")
	}
}

func TestRefusal_NamesPathWithoutValue(t *testing.T) {
	cycle := &node{}
	cycle.Next = cycle
	type shadowed struct {
		Plain
		Flag bool
	}
	for _, c := range []struct{ got, want string }{
		{send(struct{ key string }{"secret"}), "v.key: a field that is unexported"},
		{send(map[string]any{"n": 1}), "v.n: an interface would lose the type int"},
		{send([]any{"", time.Now()}), "v[1]: an interface would lose the type time.Time"},
		{send([]item{{Name: "secret\xff"}}), "v[0].name: the string is not valid UTF-8"},
		{send(map[string]int{"\xff": 1}), "v: invalid map key"},
		{send(math.Inf(1)), "v: JSON has no NaN"},
		{send(new(*int)), "v: a pointer to a null value"},
		{send(func() {}), "v: the type func() has no JSON form"},
		{send(cycle), "v.Next.Next"},
		{send(shadowed{}), "v.Flag: two fields"},
		{send(struct{ *Plain }{}), "v.Plain: an embedded pointer"},
		{send(masked("secret")), "v: the marshaling methods"},
		{send(stamped{Note: "secret"}), "v: the marshaling methods"},
		{send(defaulted{}), "v: the marshaling methods"},
		{send(time.Unix(0, 0).In(time.FixedZone("", 3601))), "v: the marshaling methods"},
		{receive[[]item](`[{"color":"secret"}]`), "v[0].color: unknown field"},
		{receive[item](`{"Name":"secret"}`), "v.Name: unknown field"},
		{receive[item](`{"name":"a","name":"b"}`), "v.name: the key appears twice"},
		{receive[defaulted](`{"color":"secret"}`), "v.color: unknown field"},
		{receive[defaulted](`{"copies":16777217}`), "v.copies: the number would be rounded"},
		{receive[int](`null`), "v: got null, want a number"},
		{receive[[]int](`null`), "v: got null, want an array"},
		{receive[time.Time](`null`), "v: got null, want a string"},
		{receive[bool](`"secret"`), "v: got a string, want a boolean"},
		{receive[int8](`128`), "v: int8 cannot hold"},
		{receive[int](`1.5`), "v: int cannot hold"},
		{receive[float32](`0.123456789`), "v: float32 cannot hold"},
		{receive[float64](`1e-999`), "v: float64 cannot hold"},
		{receive[float64](`0.12345678901234567890123`), "v: float64 cannot hold"},
		{receive[any](`[9007199254740993]`), "v[0]: float64 cannot hold"},
		{receive[[2]int](`[1,2,3]`), "v: got 3 elements, want 2"},
		{receive[[2]int](`[1]`), "v: got 1 elements, want 2"},
		{receive[[]byte](`"-_8="`), "v: the string is not standard padded base64"},
		{receive[string](`"secret\ud800"`), "v: the string is not valid Unicode"},
		{receive[time.Time](`"secret"`), "v: the value is not a valid time.Time"},
		{receive[time.Time](`"2027-01-01T00:00:00+24:00"`), "v: the value is not a valid time.Time"},
		{receive[any](`{"a":1,"a":2}`), "v.a: the key appears twice"},
		{receive[any](`{"\ud800":1}`), "v: invalid key"},
		{receive[int](`1} {`), exactjson.ErrMalformed.Error()},
		{receive[int](`"", "w": }`), exactjson.ErrMalformed.Error()},
		{receive[map[int]int](`{"1":1,"1.0":2}`), "v.1.0: the key appears twice"},
		{receive[string]("\"\xff\""), exactjson.ErrMalformed.Error()},
	} {
		if !strings.HasPrefix(c.got, c.want) || strings.Contains(c.got, "secret") {
			t.Errorf("got %q, want the prefix %q and no value", c.got, c.want)
		}
	}
}
