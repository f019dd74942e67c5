package harness

import (
	"strings"
	"sync"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// CheckSizeLimit publishes payloads that are too large for a broker, concurrently with small ones. It verifies that exactly
// the large ones fail, with PAYLOAD_TOO_LARGE and the given remedy.
func (m *Mesh) CheckSizeLimit(to client.Destination, large []byte, remedy string) {
	m.t.Helper()
	c := m.Connect()
	var publishers sync.WaitGroup
	for i := range 8 {
		publishers.Go(func() {
			for n := range 20 {
				if i > 1 || n%5 != 4 {
					if _, err := c.Publish(m.t.Context(), to, []byte("small")); err != nil {
						m.t.Errorf("got %v for a small payload, want success", err)
					}
					continue
				}
				_, err := c.Publish(m.t.Context(), to, large)
				if protocol.CodeOf(err) != protocol.CodePayloadTooLarge || !strings.Contains(err.Error(), remedy) {
					m.t.Errorf("got %v for %d bytes, want PAYLOAD_TOO_LARGE that names %s", err, len(large), remedy)
				}
			}
		})
	}
	publishers.Wait()
}

// CheckVersion verifies that `broker ls` shows a server version with the given prefix, and no warning.
func (m *Mesh) CheckVersion(broker, prefix string) {
	m.t.Helper()
	b := m.Brokers()[broker]
	if !strings.HasPrefix(b.Version, prefix) || len(b.Warnings) > 0 {
		m.t.Errorf("got the version %q and the warnings %q, want %s… and none", b.Version, b.Warnings, prefix)
	}
	if listed := m.Run("broker", "ls"); !strings.Contains(listed.Stdout, " "+b.Version+" ") {
		m.t.Errorf("got %+v, want the version %s", listed, b.Version)
	}
}
