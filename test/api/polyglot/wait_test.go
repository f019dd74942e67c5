//go:build integration

package polyglot_test

import (
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestWaitExecution_CoversEveryStage(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	forEachLanguage(t, func(t *testing.T, l *language) {
		d, wait := l.start(t, m.URL, nil), object{"execution": l.name}
		d.mustFail(protocol.CodeInvalidName, "wait", object{"execution": "a.b"})
		d.mustFail(protocol.CodeNotFound, "wait", wait)

		forward := func(route string, next instruction) instruction {
			return instruction{Do: "command", Name: route, Command: encode(object{"op": "publish", "to": queue(l.name, route), "data": next.String()})}
		}
		d.must("publish", object{"to": queue(l.name, "a"), "data": forward("b", forward("c", instruction{Do: "fail", Name: "last", Times: 9})).String()})
		harness.Await(t, "a timeout that names its cause", func() bool {
			e := d.do("wait", with(wait, object{"timeout_ms": 200}))
			return e.Code == protocol.CodeTimeout && strings.Contains(e.Error, "/a has no consumer")
		})

		waiting := d.send("wait", wait)
		for _, route := range []string{"c", "b", "a"} {
			d.work(l.name, route, quickRetries)
		}
		checkStatus(t, d.reply(waiting), protocol.ExecutionOpen, routeCounts{"a": {1, 1, 0}, "b": {1, 1, 0}, "c": {1, 0, 1}})
	})
}
