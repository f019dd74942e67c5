//go:build integration

package polyglot_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"testing"
	"time"
	"unicode"

	"github.com/google/go-cmp/cmp"

	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

// sample has a field of each type that all three languages support.
type sample struct {
	Text    string              `json:"text"`
	Data    []byte              `json:"data"`
	Integer int64               `json:"integer"`
	Real    float64             `json:"real"`
	At      time.Time           `json:"at"`
	Flag    *bool               `json:"flag"`
	Lists   map[string][][]byte `json:"lists"`
}

type echoArgs struct {
	Sample sample `json:"sample"`
	// Forward names a language whose job the handler enqueues. The handler then returns that job's result.
	Forward string `json:"forward"`
}

type echoResult struct {
	Sample sample `json:"sample"`
	// Seen describes the sample without the codec, which reveals an error that the encoder would reverse.
	Seen string `json:"seen"`
}

func echoOf(s sample) echoResult {
	return echoResult{s, fmt.Sprintf("%x %x %d %016x %d", s.Text, s.Data, s.Integer, math.Float64bits(s.Real), s.At.UnixMilli())}
}

func TestValues_ArriveEqualInEveryLanguage(t *testing.T) {
	t.Parallel()
	_, jobs := startEchoWorkers(t)
	random := harness.Random(t)
	for range 200 {
		s := randomSample(random)
		for _, path := range [][2]string{{"python", "go"}, {"python", "typescript"}, {"typescript", "go"}, {"typescript", "python"}} {
			handle, err := jobs[path[0]].Enqueue(t.Context(), echoArgs{s, path[1]})
			if err != nil {
				t.Fatalf("%+v: %v", s, err)
			}
			got, err := handle.Result(t.Context())
			if diff := cmp.Diff(echoOf(s), got); err != nil || diff != "" {
				t.Fatalf("through %v: got the error %v and the result (-want +got):\n%s", path, err, diff)
			}
		}
	}
}

func TestValues_AreRefusedByFieldInEveryLanguage(t *testing.T) {
	t.Parallel()
	m, jobs := startEchoWorkers(t)
	c, handles := m.Connect(), map[[3]string]string{}
	for _, change := range [][2]string{
		{"at", `"2027-01-02T03:04:65Z"`},
		{"real", "9007199254740993"},
		{"real", "1e999"},
		{"integer", "1.5"},
		{"data", `"not base64"`},
		{"text", "null"},
		{"text", `"\ud800"`},
		{"unknown", "1"},
	} {
		fields := object{"text": "", "data": "", "integer": 0, "real": 0, "at": "2027-01-02T03:04:05Z", "flag": nil, "lists": object{}}
		fields[change[0]] = json.RawMessage(change[1])
		data, err := json.Marshal(object{"sample": fields, "forward": ""})
		if err != nil {
			t.Fatal(err)
		}
		for language := range jobs {
			receipt := harness.Publish(t, c, client.Job("values."+language, "values", "values."+language), string(data))
			handles[[3]string{language, change[0], change[1]}] = receipt.Handle
		}
	}
	for message, handle := range handles {
		if _, err := c.WaitResult(t.Context(), handle); err == nil || !strings.Contains(err.Error(), "sample."+message[1]) {
			t.Errorf("%v: got the error %v, want one that names the field", message, err)
		}
	}
}

// startEchoWorkers serves the application values, which has one job in each language. It returns them by language.
func startEchoWorkers(t *testing.T) (*harness.Mesh, map[string]*app.ResultJob[echoArgs, echoResult]) {
	t.Helper()
	m, values := harness.Start(t), app.New("values")
	values.Address = m.URL
	options := []client.QueueOption{client.ResultTTL(10 * time.Minute), client.IncompatibleGrace(time.Millisecond)}
	jobs := map[string]*app.ResultJob[echoArgs, echoResult]{"go": app.NewResultJob[echoArgs, echoResult](values, "go", options...)}
	jobs["go"].Work(func(_ context.Context, args echoArgs) (echoResult, error) { return echoOf(args.Sample), nil })
	for _, language := range []string{"python", "typescript"} {
		jobs[language] = app.NewResultJob[echoArgs, echoResult](values, language, options...)
		cmd := appWorker(t, language, "values")
		cmd.Env = append(cmd.Environ(), "WAYBILL_NATS="+m.URL)
		harness.Program(t, language, cmd).AwaitOutput(workerIsReady)
	}
	ready, stopped := make(chan bool, 1), make(chan error)
	go func() {
		stopped <- values.Run(t.Context(), app.WithoutSignals(), app.OnReady(func() { ready <- true }))
	}()
	t.Cleanup(func() {
		if err := errors.Join(<-stopped, values.Close(context.Background())); err != nil {
			t.Error(err)
		}
	})
	harness.Receive(t, "the Go worker", ready)
	return m, jobs
}

func randomSample(r *rand.Rand) sample {
	const year9000 = 221845392000000
	s := sample{
		Text:    randomText(r),
		Data:    randomBytes(r),
		Integer: pick(r, r.Int64()>>r.IntN(64), -r.Int64(), math.MinInt64, math.MaxInt64, 1<<53+1),
		Real:    pick(r, math.Ldexp(r.NormFloat64(), r.IntN(2090)-1074), r.Float64(), float64(r.Int64()>>r.IntN(64)), math.MaxFloat64),
		At:      time.UnixMilli(r.Int64N(year9000) - year9000/5).In(time.FixedZone("", (r.IntN(97)-48)*15*60)),
		Flag:    pick(r, nil, new(true), new(false)),
		Lists:   map[string][][]byte{},
	}
	for range r.IntN(3) {
		s.Lists[randomText(r)] = [][]byte{randomBytes(r), randomBytes(r)}[:r.IntN(3)]
	}
	return s
}

func randomText(r *rand.Rand) string {
	runes := make([]rune, r.IntN(20))
	for i := range runes {
		runes[i] = pick(r, r.Int32N(128), r.Int32N(unicode.MaxRune), '"', '\\', '\u2028')
	}
	return pick(r, string(runes), string(runes), "12345678901234567890", "2027-01-02T03:04:05Z", "NaN")
}

func randomBytes(r *rand.Rand) []byte {
	data := make([]byte, r.IntN(20))
	for i := range data {
		data[i] = byte(r.Uint32())
	}
	return data
}

func pick[T any](r *rand.Rand, values ...T) T { return values[r.IntN(len(values))] }
