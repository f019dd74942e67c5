//go:build integration

package polyglot_test

import (
	"os"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
	"github.com/waybill-mq/waybill/test/harness/repo"
)

// sharedNames is the file of valid and invalid names that the tests of all SDKs read.
type sharedNames struct {
	Kinds  map[string]struct{ Valid, Invalid []string }
	Scoped []struct{ Execution, Name, Want string }
}

func readSharedNames(t *testing.T) (names sharedNames) {
	t.Helper()
	text, err := os.ReadFile(repo.Path("pkg/scope/testdata/names.json"))
	if err != nil {
		t.Fatal(err)
	}
	decode(t, text, &names)
	return names
}

// commandsWith returns, for each kind of name, the commands that use name as that kind.
func commandsWith(name string) map[string][]object {
	publishTo := func(to object) object { return object{"op": "publish", "to": to, "data": "{}"} }
	subscribe := func(kind string, fields object) object {
		return with(object{"op": "subscribe", "ref": "r", "kind": kind, "options": object{}}, fields)
	}
	job := object{"queue": "default", "namespace": "default", "function": "f"}
	function := object{"op": "handle", "ref": "r", "namespace": "default", "function": "f"}
	call := object{"op": "call", "namespace": "default", "function": "f", "input": "{}"}
	return map[string][]object{
		"execution":    {publishTo(queue(name, "r")), publishTo(object{"execution": name, "name": "r"}), subscribe("work", queue(name, "r"))},
		"route":        {publishTo(queue("E", name)), subscribe("work", queue("E", name))},
		"topic":        {publishTo(object{"topic": name}), subscribe("observe", object{"topic": name}), subscribe("listen", object{"topic": name})},
		"queue":        {publishTo(with(job, object{"queue": name}))},
		"namespace":    {publishTo(with(job, object{"namespace": name})), with(function, object{"namespace": name}), with(call, object{"namespace": name})},
		"function":     {publishTo(with(job, object{"function": name})), with(function, object{"function": name}), with(call, object{"function": name})},
		"observer":     {subscribe("observe", object{"topic": "t", "options": object{"observer_id": name}})},
		"group":        {subscribe("observe", object{"topic": "t", "options": object{"consumer_group": name}})},
		"subscription": {subscribe("scoped", object{"execution": "E", "name": "r", "subscriber": name})},
	}
}

// The execution id PY.v2 is among the names. Unchecked, its dot would move the message to the execution PY.
func TestNames_InvalidOnesAreRejected(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	names := readSharedNames(t)
	forEachLanguage(t, func(t *testing.T, l *language) {
		d := l.start(t, m.URL, nil)
		sent := map[int]object{}
		for kind, examples := range names.Kinds {
			for _, name := range examples.Invalid {
				for _, c := range commandsWith(name)[kind] {
					op, _ := c["op"].(string)
					sent[d.send(op, c)] = c
				}
			}
		}
		for seq, c := range sent {
			if e := d.reply(seq); e.Code != protocol.CodeInvalidName {
				t.Errorf("%s: got %s, want INVALID_NAME", encode(c), e)
			}
		}
		if queues := m.For(t).Queues("PY"); len(queues) != 0 {
			t.Errorf("got the queues %+v in the execution PY, want none", queues)
		}
	})
}

func TestScoped_ConfinesNamesToExecution(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	names := readSharedNames(t)
	forEachLanguage(t, func(t *testing.T, l *language) {
		m := m.For(t)
		d := l.start(t, m.URL, nil)
		own := strings.NewReplacer("E1", l.name)
		stored := map[string]int64{}
		for _, c := range names.Scoped {
			command := object{"to": object{"execution": own.Replace(c.Execution), "name": own.Replace(c.Name)}, "data": ok("scoped")}
			if c.Want == "" {
				d.mustFail(protocol.CodeInvalidName, "publish", command)
				continue
			}
			d.must("publish", command)
			if strings.HasPrefix(c.Want, "/queue/") {
				stored[own.Replace(c.Want)]++
			}
		}
		for name, want := range stored {
			if got := m.QueueNamed(name).Ready; got != want {
				t.Errorf("%s: got %d messages, want %d", name, got, want)
			}
		}

		subscribe := object{"kind": "scoped", "execution": l.name, "subscriber": "billing", "options": object{}}
		d.mustFail(protocol.CodeInvalidName, "subscribe", with(subscribe, object{"ref": "other", "name": "/queue/E2/tasks"}))
		d.must("subscribe", with(subscribe, object{"ref": "route", "name": "tasks"}))
		awaitCounters(t, m, l.name, "tasks", map[string]uint64{"acknowledged": 3})
		if list, want := subscriptions(t, m), `"billing:`+l.name[:min(8, len(l.name))]+`"`; !strings.Contains(list, want) {
			t.Errorf("got the subscriptions %s, want one named %s", list, want)
		}

		topic := "/topic/" + l.name
		d.must("subscribe", with(subscribe, object{"ref": "listener", "name": topic}))
		d.must("subscribe", with(subscribe, object{"ref": "observer", "name": topic, "options": object{"observer_id": l.name}}))
		d.must("publish", object{"to": object{"execution": "another", "name": topic}, "data": ok("shared")})
		for ref, attempts := range map[string]int{"listener": 1, "observer": protocol.DefaultMaxRetries} {
			if e := d.awaitEndIn(ref, "shared"); e.MaxRetries != attempts {
				t.Errorf("%s: got %d attempts, want %d", ref, e.MaxRetries, attempts)
			}
		}
	})
}
