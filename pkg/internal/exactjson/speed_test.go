package exactjson_test

import (
	"encoding/json"
	"strconv"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/pkg/internal/exactjson"
)

type order struct {
	ID       int64             `json:"id"`
	Key      uuid.UUID         `json:"key"`
	Customer string            `json:"customer"`
	Total    float64           `json:"total"`
	At       time.Time         `json:"at"`
	Tags     []string          `json:"tags"`
	Notes    map[string]string `json:"notes,omitempty"`
}

// orders returns about 64 KiB of records.
func orders() (all []order) {
	for i := range 330 {
		all = append(all, order{
			ID: int64(i) * 7919, Key: uuid.UUID{byte(i)}, Customer: "Kundin Nr. " + strconv.Itoa(i), Total: float64(i) / 7,
			At: time.Unix(1_800_000_000+int64(i), 0).UTC(), Tags: []string{"express", "größe-m"}, Notes: map[string]string{"door": "\"back\""},
		})
	}
	return all
}

// BenchmarkRoundTrip reports the rate of encoding and decoding as a ratio to that of encoding/json.
func BenchmarkRoundTrip(b *testing.B) {
	b.Run("typed", func(b *testing.B) { compareRoundTrips(b, orders()) })
	b.Run("small", func(b *testing.B) { compareRoundTrips(b, orders()[1]) })
	b.Run("untyped", func(b *testing.B) {
		data, _ := exactjson.Marshal(orders())
		value, _ := exactjson.Unmarshal[any](data)
		compareRoundTrips(b, value)
	})
}

func compareRoundTrips[T any](b *testing.B, value T) {
	var exact, standard time.Duration
	for b.Loop() {
		began := time.Now()
		data, _ := exactjson.Marshal(value)
		if _, err := exactjson.Unmarshal[T](data); err != nil {
			b.Fatal(err)
		}
		between := time.Now()
		data, err := json.Marshal(value)
		if err != nil || json.Unmarshal(data, new(T)) != nil {
			b.Fatal(err)
		}
		exact, standard = exact+between.Sub(began), standard+time.Since(between)
	}
	b.ReportMetric(standard.Seconds()/exact.Seconds(), "ratio")
}
