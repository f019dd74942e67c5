package docs

import (
	"cmp"
	"flag"
	"fmt"
	"math"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, "rewrite "+chartPath)

const chartPath = "docs/images/throughput.svg"

// bar is one comparison. row holds the first cells of the table row on the benchmarks page that ends with its ratio.
type bar struct {
	system, workload, row string
	ratio                 float64
}

func TestChart_ShowsPublishedBenchmarks(t *testing.T) {
	bars := []bar{
		{system: "River", workload: "jobs, no batch inserts", row: "River | 64 blocking publishers"},
		{system: "Asynq", workload: "pipeline", row: "Asynq | Pipeline"},
		{system: "Celery", workload: "pipeline, Python", row: "Celery | Pipeline"},
		{system: "BullMQ", workload: "pipeline, TypeScript", row: "BullMQ | Pipeline"},
		{system: "JetStream*", workload: "4,096 publishes in flight", row: "`jobs` | 4,096 publishes in flight"},
		{system: "JetStream*", workload: "pipeline", row: "`pipeline`"},
		{system: "JetStream*", workload: "64 blocking publishers", row: "`publish-64`"},
		{system: "JetStream*", workload: "64 KiB payloads", row: "`jobs-64k`"},
		{system: "RabbitMQ†", workload: "pipeline", row: "RabbitMQ | Pipeline"},
		{system: "Artemis†", workload: "pipeline", row: "Artemis | Pipeline"},
		{system: "Pulsar†", workload: "pipeline", row: "Pulsar | Pipeline"},
	}
	page := readFile(t, "docs/reference/benchmarks.md")
	for i, b := range bars {
		match := regexp.MustCompile(`(?m)^\| ` + regexp.QuoteMeta(b.row) + ` \|.*\| \**([\d.]+)\** \(.*\) \|$`).FindStringSubmatch(page)
		if match == nil {
			t.Fatalf("got no figure for %s on the benchmarks page, want a row that starts with %s", b.system, b.row)
		}
		if bars[i].ratio, _ = strconv.ParseFloat(match[1], 64); bars[i].ratio < 0.2 || bars[i].ratio > 15 {
			t.Fatalf("got the ratio %s for %s, want one from 0.2 to 15, which fits the chart", match[1], b.system)
		}
	}
	slices.SortStableFunc(bars, func(a, b bar) int { return cmp.Compare(b.ratio, a.ratio) })
	want := drawChart(bars)
	if *update {
		if err := os.WriteFile("../../"+chartPath, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if readFile(t, chartPath) != want {
		t.Errorf("%s is stale; run go test ./test/docs -run TestChart -update", chartPath)
	}
}

// drawChart draws the ratios on a logarithmic scale, so that half and twice the throughput are equally long.
func drawChart(bars []bar) string {
	const axis, perDoubling, top, row = 400, 64, 68, 24
	bottom := top + row*len(bars)
	var svg strings.Builder
	fmt.Fprintf(&svg, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 700 %d" width="700" font-family="sans-serif" font-size="13" fill="#1f2328">
<rect width="100%%" height="100%%" fill="#fff"/>
<text x="16" y="26" font-size="15" font-weight="bold">Throughput of Waybill relative to other systems</text>
<g fill="#57606a">
<text x="%d" y="56" text-anchor="end">Waybill is slower</text><text x="%d" y="56">Waybill is faster</text>
<text x="16" y="%d">Logarithmic scale. * JetStream does not fsync before it confirms; Waybill does.</text>
<text x="16" y="%d">† Waybill in front of the broker, compared with the broker's own client.</text>
</g>
`, bottom+54, axis-8, axis+8, bottom+22, bottom+40)
	for i, b := range bars {
		y, length := top+row*i, int(math.Round(perDoubling*math.Log2(b.ratio)))
		color, labelX := "#1f6feb", axis+length+6
		if length < 0 {
			color, labelX = "#d1600f", axis+6
		}
		fmt.Fprintf(&svg, `<text x="16" y="%d" font-weight="bold">%s</text><text x="116" y="%[1]d">%[3]s</text>`, y+13, b.system, b.workload)
		fmt.Fprintf(&svg, `<rect x="%d" y="%d" width="%d" height="17" fill="%s"/>`, axis+min(length, 0), y, max(length, -length), color)
		fmt.Fprintf(&svg, "<text x=\"%d\" y=\"%d\">%v×</text>\n", labelX, y+13, b.ratio)
	}
	fmt.Fprintf(&svg, "<path d=\"M%d 42V%d\" stroke=\"#1f2328\"/>\n</svg>\n", axis, bottom)
	return svg.String()
}
