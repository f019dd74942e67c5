package harness

import (
	"io"
	"net/http"
	"strconv"
	"strings"
)

// BrokerMetrics is the name prefix of the metrics about remote brokers.
const BrokerMetrics = "waybill_broker_"

// Metric returns the sum of a metric over all label values. If name includes labels, it returns the
// value of that series. It waits for a scrape that has the metric, because a scrape omits the services
// that do not reply in time.
func (m *Mesh) Metric(name string) (sum float64) {
	m.t.Helper()
	if !poll(Timeout, func() (found bool) {
		sum, found = m.metric(name)
		return found
	}) {
		m.t.Fatalf("/metrics has no %s: %s", name, m.Get("/metrics"))
	}
	return sum
}

// metric is like Metric but reports a missing metric instead of failing the test.
func (m *Mesh) metric(name string) (sum float64, found bool) {
	m.t.Helper()
	for line := range strings.Lines(m.Get("/metrics")) {
		series, value, _ := strings.Cut(strings.TrimSpace(line), " ")
		if series != name && !strings.HasPrefix(series, name+"{") {
			continue
		}
		n, err := strconv.ParseFloat(value, 64)
		if err != nil {
			m.t.Fatalf("metric %s: %v", series, err)
		}
		sum, found = sum+n, true
	}
	return sum, found
}

// Get returns the body of a GET request to the gateway.
func (m *Mesh) Get(path string) string {
	m.t.Helper()
	request, err := http.NewRequestWithContext(m.t.Context(), http.MethodGet, m.HTTP+path, http.NoBody)
	if err != nil {
		m.t.Fatal(err)
	}
	reply, err := httpClient.Do(request)
	if err != nil {
		m.t.Fatal(err)
	}
	defer reply.Body.Close()
	body, err := io.ReadAll(reply.Body)
	if err != nil {
		m.t.Fatal(err)
	}
	return string(body)
}
