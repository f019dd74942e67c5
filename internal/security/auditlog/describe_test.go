package auditlog

import (
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// secret is the value of every field that must not reach the log.
const secret = "s3cr3t"

var secretJSON = json.RawMessage(`{"password":"` + secret + `"}`)

// samples has a request and a reply for the subject of each access rule with an action.
var samples = map[string]struct {
	request, reply any
	target, detail string
}{
	clientwire.SubjectDefine: {
		protocol.DefineRequest{Queue: "q", Config: secretJSON}, protocol.DefineReply{Changed: true, Revision: 2}, "queue=q", "revision=2",
	},
	function(clientwire.FunctionDefine):         {protocol.DefineRequest{Queue: "q"}, protocol.DefineReply{Changed: true}, "queue=q", ""},
	function(clientwire.FunctionRedrive):        {wire.TargetRequest{Topic: "t"}, wire.RedriveReply{Redriven: 2}, "topic=t", "count=2"},
	function(clientwire.FunctionRedriveMessage): {wire.MessageRequest{MessageID: "m"}, wire.MessageReply{Redriven: 1}, "message=m", "count=1"},
	function(clientwire.FunctionDiscardMessage): {wire.MessageRequest{MessageID: "m"}, wire.MessageReply{}, "message=m", "count=0"},
	wire.OpDLQEdit.Subject:                      {wire.DLQEditRequest{MessageID: "m", Payload: []byte("secret"), Redrive: true}, protocol.DeadLetter{Queue: "q", Edits: 2, Payload: []byte("secret")}, "message=m redrive=true", "queue=q edits=2"},
	wire.OpDLQRedrive.Subject:                   {wire.DLQOpRequest{All: true}, wire.DLQOpReply{Count: 3, Refused: 1}, "all=true", "count=3 refused=1"},
	wire.OpDLQDiscard.Subject:                   {wire.DLQOpRequest{Queue: "a b=c\n"}, wire.DLQOpReply{}, `queue="a b=c\n"`, "count=0"},
	wire.OpDelayedRelease.Subject:               {wire.DelayedOpRequest{Execution: "e"}, wire.DelayedOpReply{Count: 1}, "execution=e", "count=1"},
	wire.OpDelayedCancel.Subject:                {wire.DelayedOpRequest{MessageID: "m"}, wire.DelayedOpReply{}, "message=m", "count=0"},
	wire.OpQueueRemove.Subject: {
		wire.QueueRemoveRequest{Queue: "q", Purge: true}, wire.QueueRemoveReply{Removed: true, Discarded: 4}, "queue=q purge=true", "removed=true discarded=4",
	},
	wire.OpQueuePause.Subject:    {wire.QueuePauseRequest{Topic: "t"}, wire.QueuePauseReply{Queues: 2, Changed: 1}, "topic=t", "queues=2 changed=1"},
	wire.OpQueueResume.Subject:   {wire.QueuePauseRequest{Queue: "q"}, wire.QueuePauseReply{Queues: 1}, "queue=q", "queues=1 changed=0"},
	wire.OpQueuePurge.Subject:    {wire.QueuePurgeRequest{Execution: "e", Delayed: true}, wire.QueuePurgeReply{Queues: 1, Delayed: 2}, "execution=e delayed=true", "queues=1 ready=0 delayed=2"},
	wire.OpPrune.Subject:         {wire.PruneRequest{Applications: wire.Applications{"shop"}, OlderThanMs: 5}, wire.PruneReply{Results: 2}, "applications=[shop] older_than_ms=5", "executions=0 results=2"},
	wire.OpCancel.Subject:        {wire.CancelRequest{MessageID: "m"}, wire.CancelReply{Running: 1}, "message=m", "running=1"},
	wire.OpMessageCancel.Subject: {clientwire.MessageCancelRequest{Handle: "h"}, protocol.MessageStatus{Result: []byte(secret)}, "message=h", ""},
	wire.OpTaskRedrive.Subject: {
		wire.TaskStartRequest{Selector: wire.DLQSelector{Cause: "c", Since: time.Unix(0, 0), Search: secret, Filter: secretJSON}, Limit: 5, Rate: 0.5},
		wire.Task{ID: "t", State: wire.TaskRunning, Total: 5},
		"cause=c since=1970-01-01T00:00:00Z search=true filter=true limit=5 rate=0.5", "task=t state=running total=5",
	},
	wire.OpTaskDiscard.Subject:    {wire.TaskStartRequest{All: true}, wire.Task{ID: "t"}, "all=true", "task=t total=0"},
	wire.OpTaskPause.Subject:      {wire.TaskRequest{ID: "t"}, wire.Task{Total: 5, Done: 2}, "task=t", "total=5 done=2"},
	wire.OpTaskResume.Subject:     {wire.TaskResumeRequest{ID: "t", Rate: 10}, wire.Task{}, "task=t rate=10", "total=0"},
	wire.OpTaskCancel.Subject:     {wire.TaskRequest{ID: "t"}, wire.Task{}, "task=t", "total=0"},
	wire.OpObserverExpire.Subject: {wire.ObserverExpireRequest{Queue: "t::@g"}, wire.ObserverExpireReply{Filters: 1}, "queue=t::@g", "filters=1"},
	wire.OpObserverRemove.Subject: {wire.ObserverRemoveRequest{Queue: "t::@g"}, wire.ObserverRemoveReply{DeadLetters: 1}, "queue=t::@g", "dead_letters=1"},
	clientwire.SubjectExecutionSkip + "*": {
		Skip{Execution: "e", All: true}, protocol.ExecutionStatus{State: protocol.ExecutionRunning}, "execution=e all=true", "state=running",
	},
	clientwire.SubjectExecutionSignal + "*": {
		Signal{Execution: "e", Name: "go", Replace: true}, protocol.ExecutionStatus{State: protocol.ExecutionRunning}, "execution=e signal=go replace=true", "state=running",
	},
	clientwire.SubjectExecutionCancel + "*": {
		wire.ExecutionRequest{Execution: "e"}, protocol.ExecutionStatus{State: protocol.ExecutionCancelled}, "execution=e", "state=cancelled",
	},
	wire.OpWebhookSet.Subject: {
		wire.WebhookSetRequest{Name: "w", Secret: secret, URL: "https://h/" + secret, Topic: "t"},
		wire.Webhook{Revision: 1},
		"webhook=w topic=t", "revision=1",
	},
	wire.OpWebhookRotate.Subject: {wire.WebhookRotateRequest{Name: "w", Secret: secret}, wire.Webhook{SecretRef: secret}, "webhook=w", ""},
	wire.OpWebhookRemove.Subject: {wire.WebhookRequest{Name: "w"}, protocol.Empty{}, "webhook=w", ""},
	wire.OpScheduleAdd.Subject: {
		wire.ScheduleAddRequest{Name: "s", Cron: "0 3 * * *", Topic: "t", Payload: []byte(secret), Headers: map[string]string{"a": secret}},
		wire.ScheduleAddReply{Changed: true},
		`schedule=s topic=t cron="0 3 * * *"`, "",
	},
	wire.OpScheduleRemove.Subject: {wire.ScheduleRemoveRequest{Name: "s"}, protocol.Empty{}, "schedule=s", ""},
	wire.OpSchedulePause.Subject: {
		wire.ScheduleRequest{Name: "s"}, wire.SchedulePauseReply{Schedule: wire.Schedule{Payload: []byte(secret)}, Changed: true}, "schedule=s", "changed=true",
	},
	wire.OpScheduleResume.Subject: {wire.ScheduleRequest{Name: "s"}, wire.SchedulePauseReply{}, "schedule=s", "changed=false"},
	wire.OpScheduleTrigger.Subject: {
		wire.ScheduleTriggerRequest{Name: "s", ID: "a"}, wire.ScheduleTriggerReply{Execution: "e", Duplicate: true}, "schedule=s trigger=a", "execution=e duplicate=true",
	},
	wire.SubjectRouterShard + "*." + wire.VerbAcceptLoss: {
		wire.AcceptLossRequest{}, wire.AcceptLossReply{Missing: 2}, "all=true", "missing=2",
	},
	wire.OpConfigEdit.Subject: {
		wire.ConfigEdit{Change: secretJSON, Replace: true},
		wire.ConfigEditReply{
			Revision: 7, Differences: []wire.ConfigDifference{{Key: "a.b", Before: secretJSON}, {Key: "c", After: secretJSON}},
		},
		"config=mesh replace=true", "revision=7 keys=a.b,c",
	},
	wire.OpUserAdd.Subject: {
		wire.UserAddRequest{
			Name: "u", Role: wire.RoleWorker, Restrictions: wire.Restrictions{Executions: []string{"a", "b"}}, Credential: wire.Credential{TokenHash: secret},
		},
		wire.User{},
		"user=u role=worker executions=a,b", "",
	},
	wire.OpUserRotate.Subject:      {wire.UserRotateRequest{Name: "u", GraceMs: 5, Credential: wire.Credential{TokenHash: secret}}, wire.User{}, "user=u grace_ms=5", ""},
	wire.OpUserLimits.Subject:      {wire.UserLimitsRequest{Name: "u", Limits: wire.Limits{"workers": 10, "queues": 0}}, wire.User{}, "user=u limits=queues:0,workers:10", ""},
	wire.OpUserRemove.Subject:      {wire.UserRemoveRequest{Name: "u"}, protocol.Empty{}, "user=u", ""},
	wire.OpUpgradeFinalize.Subject: {wire.FinalizeRequest{}, wire.FinalizeReply{PreviousLevel: 1, Level: 2}, "format=mesh", "previous_level=1 level=2"},
	wire.OpMeshResume.Subject:      {wire.MeshResumeRequest{}, wire.MeshResumeReply{Changed: true}, "all=true", "changed=true"},
	wire.OpClusterRemove.Subject:   {wire.NodeRemoveRequest{Node: "u"}, protocol.Empty{}, "node=u", ""},
	wire.SubjectBackupBegin:        {wire.BackupRequest{}, protocol.Empty{}, "all=true", ""},
}

func function(id string) string { return clientwire.FunctionSubject("*", id) }

func TestEntry_DescribesEveryActionWithoutSecrets(t *testing.T) {
	for _, rule := range access.Rules() {
		if rule.Action == "" {
			continue
		}
		sample, ok := samples[rule.Subject]
		if !ok || targetOf(sample.request) == unknownTarget {
			t.Errorf("action %s on %s has no description: add its request type to targetOf and to samples", rule.Action, rule.Subject)
			continue
		}
		got, isChange := newEntry(&Operation{Action: rule.Action, User: "alice", Request: sample.request, Reply: sample.reply})
		want := wire.AuditLogEntry{Actor: "alice", Action: rule.Action, Target: sample.target, Result: wire.AuditLogOK, Detail: sample.detail}
		if got != want || !isChange {
			t.Errorf("%s: got %+v (recorded: %t), want %+v", rule.Subject, got, isChange, want)
		}
	}
}

func TestRules_OperatorChangesHaveAction(t *testing.T) {
	readOnly := []string{wire.OpAuditLog.Subject, wire.OpUsers.Subject, wire.SubjectBackupRead, wire.OpClusterVerify.Subject}
	for _, rule := range access.Rules() {
		if access.Includes(rule.Role, wire.RoleOperator) && rule.Action == "" && !slices.Contains(readOnly, rule.Subject) {
			t.Errorf("the %s rule for %s has no Action: add one, or list the subject as read-only in this test", rule.Role, rule.Subject)
		}
	}
}

func TestStream_IsUnreachableByUsers(t *testing.T) {
	for _, role := range []wire.Role{wire.RoleProducer, wire.RoleWorker, wire.RoleViewer, wire.RoleOperator, wire.RoleAdmin} {
		p := access.PermissionsOf(&wire.User{Name: "u", Role: role})
		for _, subject := range []string{subjectPrefix + "u", "$JS.API.STREAM.PURGE." + StreamName} {
			if p.Publish.Allows(subject) || p.Subscribe.Allows(subject) {
				t.Errorf("role %s can use %s, want no access", role, subject)
			}
		}
	}
}

func TestEntry_SkipsRequestsThatAreNotChanges(t *testing.T) {
	refused := protocol.Errorf(protocol.CodeConflict, "refused")
	changed := samples[wire.OpConfigEdit.Subject].reply
	for name, test := range map[string]struct {
		op   Operation
		want bool
	}{
		"dry run":              {Operation{Request: wire.ConfigEdit{Check: true}, Reply: changed}, false},
		"failed dry run":       {Operation{Request: wire.ConfigEdit{Check: true}, Err: refused}, false},
		"counted purge":        {Operation{Request: wire.QueuePurgeRequest{DryRun: true}}, false},
		"counted release":      {Operation{Request: wire.DelayedOpRequest{DryRun: true}}, false},
		"counted skip":         {Operation{Request: Skip{DryRun: true}}, false},
		"same configuration":   {Operation{Request: wire.ConfigEdit{}, Reply: wire.ConfigEditReply{}}, false},
		"abandoned broker":     {Operation{Request: wire.ConfigEdit{Abandon: []string{"b"}}, Reply: wire.ConfigEditReply{}}, true},
		"same definition":      {Operation{Request: protocol.DefineRequest{}, Reply: protocol.DefineReply{}}, false},
		"failed definition":    {Operation{Request: protocol.DefineRequest{}, Reply: protocol.DefineReply{}, Err: refused}, true},
		"shard without a loss": {Operation{Request: wire.AcceptLossRequest{}, Reply: wire.AcceptLossReply{}}, false},
		"signal":               {Operation{Request: Signal{Execution: "e", Name: "go"}}, false},
		"refused signal":       {Operation{Request: Signal{Execution: "e", Name: "go"}, Err: refused}, false},
		"diagnostic cleanup":   {Operation{Request: wire.ExecutionRequest{Execution: "waybill-diagnosis-1"}}, false},
	} {
		if _, got := newEntry(&test.op); got != test.want {
			t.Errorf("%s: got recorded %t, want %t", name, got, test.want)
		}
	}
}

func TestEntry_OmitsSecretsFromErrors(t *testing.T) {
	for _, test := range []struct {
		op   Operation
		want protocol.Code
	}{
		{Operation{Request: wire.ConfigEdit{}, Err: protocol.Errorf(protocol.CodeInvalidArgs, "invalid value %s", secret)}, protocol.CodeInvalidArgs},
		{Operation{Request: wire.ConfigEdit{}, Err: protocol.Errorf(protocol.CodeUnavailable, "amqp://u:%s@h is down", secret)}, protocol.CodeUnavailable},
		{Operation{Request: wire.WebhookRequest{}, Err: errors.New(secret)}, protocol.CodeInternal},
	} {
		if got, _ := newEntry(&test.op); got.Result != string(test.want) || got.Detail == "" || strings.Contains(got.Detail, secret) {
			t.Errorf("got %+v, want result %s and a detail without the secret", got, test.want)
		}
	}
}

func TestEntry_ActorIsAValidUserOrLocal(t *testing.T) {
	for user, want := range map[string][2]string{
		"alice": {"alice", ""}, "": {"local", "me you"}, "local": {"local", "me you"}, "a.>": {"local", "me you"},
	} {
		e, _ := newEntry(&Operation{User: user, SelfReported: "me\nyou"})
		if got := [2]string{e.Actor, e.SelfReported}; got != want {
			t.Errorf("user %q: got actor and self-reported name %q, want %q", user, got, want)
		}
	}
}
