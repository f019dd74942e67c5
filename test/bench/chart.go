package main

import (
	"fmt"
	"html"
	"slices"
	"strings"
)

// Layout of the chart, in pixels.
const (
	chartWidth  = 860
	chartMargin = 16
	lineHeight  = 22
	barLeft     = 130
	barWidth    = 380
)

// chart returns an SVG bar chart of the throughput scenarios that ran on several systems. Each scenario
// has its own scale, and each bar states the system's durability setting.
func (r *report) chart() string {
	var body strings.Builder
	y := chartMargin
	for i := range r.scenarios {
		sc := &r.scenarios[i]
		systems := slices.DeleteFunc(slices.Clone(r.systems), func(sys system) bool { return r.find(sc.name, "", sys.name) == nil })
		if len(systems) < 2 || !slices.Equal(sc.rows, perSecond) {
			continue
		}
		rates := make([]float64, len(systems))
		for i, sys := range systems {
			rates[i] = median(r.find(sc.name, "", sys.name).Values)
		}
		y += lineHeight
		fmt.Fprintf(&body, `<text x="%d" y="%d" font-weight="bold">%s (per second)</text>`+"\n", chartMargin, y-8, html.EscapeString(sc.title))
		for i, sys := range systems {
			writeBar(&body, y, sys, rates[i], rates[i]/slices.Max(rates))
			y += lineHeight
		}
		y += lineHeight / 2
	}
	return fmt.Sprintf(`<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" font-family="sans-serif" font-size="13" role="img">
<title>Median throughput of each system</title>
<rect width="100%%" height="100%%" fill="#fff"/>
%s</svg>
`, chartWidth, y, &body)
}

// writeBar draws one bar. share is its length as a fraction of the longest one.
func writeBar(to *strings.Builder, y int, sys system, rate, share float64) {
	color := "#9aa4b1"
	if strings.HasPrefix(sys.name, "mesh") {
		color = "#1f6feb"
	}
	length := max(1, int(share*barWidth))
	fmt.Fprintf(to, `<text x="%d" y="%d">%s</text><rect x="%d" y="%d" width="%d" height="16" fill="%s"/>`,
		chartMargin, y+13, html.EscapeString(sys.name), barLeft, y, length, color)
	fmt.Fprintf(to, `<text x="%d" y="%d">%s <tspan fill="#57606a">(%s)</tspan></text>`+"\n",
		barLeft+length+6, y+13, figure(rate), html.EscapeString(sys.durability))
}
