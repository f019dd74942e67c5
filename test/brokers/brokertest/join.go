package brokertest

import (
	"slices"
	"strconv"
	"strings"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
)

// heldFollowUp returns the message of a new join, for the route "sum".
func heldFollowUp(join, payload string, headers ...string) frame.FollowUp {
	return followUp("sum", payload, append(headers, clientwire.HeaderAfter, join)...)
}

// memberFollowUp returns a member of a join, for the route "r".
func memberFollowUp(join, payload string, headers ...string) frame.FollowUp {
	return followUp("r", payload, append(headers, clientwire.HeaderJoin, join)...)
}

// emitJoins emits follow-ups from a message of the route "first", and returns that message's id.
func (s *suite) emitJoins(all ...frame.FollowUp) string {
	s.Helper()
	id := s.publish("first", nil).MessageID
	s.worker(s.on("first")).next().emit(all...)
	return id
}

func (s *suite) wantRejection(l protocol.DeadLetter, text string) {
	s.Helper()
	if l.Reason != protocol.ReasonRejected || !strings.Contains(l.Error, text) {
		s.Errorf("got the reason %s and the error %q, want a rejection with %q", l.Reason, l.Error, text)
	}
}

func (d delivery) resultsPage(cursor string) (clientwire.ResultsPage, error) {
	s, q := d.w.s, clientwire.ResultsRequest{Join: d.Header.Get(clientwire.HeaderResults), Cursor: cursor}
	return mesh.Request[clientwire.ResultsPage](s.callContext(), d.w.nc, clientwire.SubjectExecutionResults+s.execution, q)
}

// wantJoined checks the results of d's join, which are given as sorted pairs "<route>:<data>".
func (d delivery) wantJoined(want ...string) delivery {
	s := d.w.s
	s.Helper()
	page, err := d.resultsPage("")
	var got []string
	for _, r := range page.Results {
		got = append(got, r.Route+":"+string(r.Data))
	}
	slices.Sort(got)
	if err != nil || !slices.Equal(got, want) || page.Next != "" {
		s.Errorf("got the results %q, the cursor %q and %v, want only %q", got, page.Next, err, want)
	}
	equal(s, "result count", d.Header.Get(clientwire.HeaderResultCount), strconv.Itoa(len(want)))
	return d
}

// joinNested checks that each result reaches only its nearest join, and that joins wait for all descendants.
func (s *suite) joinNested() {
	s.emitJoins(
		heldFollowUp("1", "outer"), heldFollowUp("2", "inner", clientwire.HeaderJoin, "1"), heldFollowUp("3", "empty", clientwire.HeaderJoin, "2"),
		memberFollowUp("2", "a", protocol.HeaderDedup, "a"), memberFollowUp("3", "a", protocol.HeaderDedup, "a"),
	)
	members, sums := s.worker(s.on("r")), s.worker(s.on("sum"))
	s.closeExecution(nil)
	sums.expect("empty").wantJoined().endWith(protocol.Acknowledged, "null")
	members.expect("a").emit(followUp("r", "child"))
	child := members.expect("child")
	s.publish("r", []byte("published"), clientwire.HeaderParent, child.token())
	child.endWith(protocol.Acknowledged, "1")
	members.expect("published").end(protocol.Failed)
	members.expect("published").endWith(protocol.Acknowledged, "2")
	inner := sums.expect("inner").wantJoined("r:1", "r:2")
	inner.end(protocol.Failed)
	sums.expect("inner").wantJoined("r:1", "r:2").endWith(protocol.Acknowledged, "3")
	outer := sums.expect("outer").wantJoined("sum:3")
	_, err := inner.resultsPage("")
	equal(s, "code for consumed results", protocol.CodeOf(err), protocol.CodeNotFound)
	outer.end(protocol.Acknowledged)
	want := protocol.ExecutionCounts{Published: 7, Acknowledged: 7, FailedAttempts: 2}
	status := s.awaitState(protocol.ExecutionSucceeded, 0)
	equal(s, "totals", status.ExecutionCounts, want)
	equal(s, "members of the joins", strings.Join(status.Routes[len(status.Routes)-1].Members, " "), "sum r")
}

// joinOversizedResult checks that a join waits for the redrive of a member whose result was too large.
func (s *suite) joinOversizedResult() {
	parent := s.emitJoins(heldFollowUp("1", "total", protocol.HeaderGroup, "g"), memberFollowUp("1", "a"))
	members, sums := s.worker(s.on("r")), s.worker(s.fifo("sum"))
	members.next().endWith(protocol.Acknowledged, strings.Repeat("x", clientwire.MaxResultBytes+1))
	letter := s.awaitDeadLetters("r", 1)[0]
	s.wantRejection(letter, "configure a blob store")
	equal(s, "parent", letter.ParentRoute+" "+letter.ParentID, "first "+parent)
	s.closeExecution(nil)
	status := s.awaitState(protocol.ExecutionFailed, 1)
	if j := status.Joins; status.Held != 1 || len(j) != 1 || j[0].Route != "sum" || j[0].Failed != 1 || j[0].Pending != nil {
		s.Fatalf("got %+v, want one join that waits for one failed item", status)
	}
	s.applyToDeadLetter(wire.OpDLQRedrive.Subject)
	members.next().endWith(protocol.Acknowledged, "1")
	total := sums.expect("total").wantJoined("r:1")
	equal(s, "id and group", total.id()+total.Header.Get(protocol.HeaderGroup), status.Joins[0].MessageID+"g")
	s.cancelExecution(s.execution)
	_, err := total.resultsPage("")
	equal(s, "code after the cancellation", protocol.CodeOf(err), protocol.CodeNotFound)
}

// joinInvalid checks that a malformed join rejects the handler's message.
func (s *suite) joinInvalid() {
	w := s.worker(s.on("first"))
	frames := map[string][]frame.FollowUp{
		"names no join":           {memberFollowUp("1", ""), heldFollowUp("1", "")},
		"its own number":          {heldFollowUp("1", ""), heldFollowUp("1", "")},
		"positive decimal number": {heldFollowUp("0", "")},
		"cannot have a delay":     {heldFollowUp("1", "", protocol.HeaderDelayMs, "5")},
		"a once key":              {heldFollowUp("1", "", clientwire.HeaderOnceKey, "k")},
		"is reserved":             {followUp("sum", "", clientwire.HeaderResults, "1")},
	}
	for text, all := range frames {
		s.publish("first", []byte(text))
		w.next().emit(all...)
	}
	for _, l := range s.awaitDeadLetters("first", len(frames)) {
		s.wantRejection(l, string(l.Payload))
	}
	status := s.awaitFinished(int64(len(frames)))
	equal(s, "published and held", status.Published+status.Held, int64(len(frames)))
}

// joinOverRestart checks that a waiting join keeps its results, its running member and the skips of an inner join.
func (s *suite) joinOverRestart() {
	s.emitJoins(heldFollowUp("1", "outer"), heldFollowUp("2", "inner", clientwire.HeaderJoin, "1"),
		memberFollowUp("2", "corrupt"), memberFollowUp("2", "a"), memberFollowUp("1", "running"))
	members, sums := s.worker(s.on("r")), s.worker(s.on("sum"))
	members.expect("corrupt").end(protocol.Rejected)
	a, running := members.expect("a"), members.expect("running")
	s.awaitDeadLetters("r", 1)
	status := mustRequest[protocol.ExecutionStatus](s, clientwire.SubjectExecutionSkip+s.execution, clientwire.ExecutionSkipRequest{All: true})
	if j := status.Joins; len(j) != 2 || j[0].Skipped != 1 || j[1].Skipped != 1 || j[0].Pending["sum"] != 1 || j[1].Pending["r"] != 1 {
		s.Errorf("got the joins %+v, want two that report the skip and their pending members", j)
	}
	a.endWith(protocol.Acknowledged, "1")
	sums.expect("inner").wantJoined("r:1").endWith(protocol.Acknowledged, "1")
	s.awaitEmpty("sum", 0)
	s.closeExecution(nil)
	s.Restart(s.T)
	if !s.Capabilities.SurvivesFailover {
		running = members.expect("running")
	}
	running.endWith(protocol.Acknowledged, "2")
	outer := sums.expect("outer").wantJoined("r:2", "sum:1")
	equal(s, "skipped", outer.Header.Get(clientwire.HeaderSkipped), "1")
	outer.end(protocol.Acknowledged)
	s.awaitState(protocol.ExecutionSucceeded, 0)
}
