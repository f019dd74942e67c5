package router_test

import (
	"flag"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/services/router"
)

var write = flag.Bool("write", false, "update the capability table in docs/reference/broker-capabilities.md")

// The capability table in docs/reference/broker-capabilities.md must match the adapters.
func TestCapabilities_MatchGuide(t *testing.T) {
	const begin, end = "<!-- capabilities: written by go test ./services/router -run TestCapabilities_MatchGuide -write -->\n", "<!-- end of capabilities -->"
	path := filepath.Join("..", "..", "docs", "reference", "broker-capabilities.md")
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	before, rest, opened := strings.Cut(string(text), begin)
	got, after, closed := strings.Cut(rest, end)
	if !opened || !closed {
		t.Fatalf("%s has no markers for the capability table", path)
	}
	want := capabilityTable()
	if got == want {
		return
	}
	if !*write {
		t.Fatalf("the capability table in %s is out of date: run this test with -write\ngot:\n%s\nwant:\n%s", path, got, want)
	}
	if err := os.WriteFile(path, []byte(before+begin+want+end+after), 0o600); err != nil {
		t.Fatal(err)
	}
}

// capabilityTable returns a Markdown table with a row for each capability and a column for each
// broker.
func capabilityTable() string {
	known := router.KnownBrokers()
	rows := [][]string{{"Capability"}, {"---"}}
	for _, b := range known {
		rows[0], rows[1] = append(rows[0], b.Name), append(rows[1], "---")
	}
	for i, c := range known[0].Capabilities {
		row := []string{"`" + c.Name + "`"}
		for _, b := range known {
			row = append(row, b.Capabilities[i].Value)
		}
		rows = append(rows, row)
	}
	var table strings.Builder
	for _, row := range rows {
		table.WriteString("| " + strings.Join(row, " | ") + " |\n")
	}
	return table.String()
}
