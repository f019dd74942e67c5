package auditlog

import (
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/access"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// secret is the value of every field that must not reach the log.
const secret = "s3cr3t"

var secretJSON = json.RawMessage(`{"password":"` + secret + `"}`)

// samples has a request and a reply for the subject of each access rule with an action.
var samples = map[string]struct {
	request, reply any
	target, detail string
}{
	protocol.SubjectDefine: {
		protocol.DefineRequest{Queue: "q", Config: secretJSON}, protocol.DefineReply{Changed: true, Revision: 2}, "queue=q", "revision=2",
	},
	function(protocol.FunctionDefine):         {protocol.DefineRequest{Queue: "q"}, protocol.DefineReply{Changed: true}, "queue=q", ""},
	function(protocol.FunctionRedrive):        {protocol.TargetRequest{Topic: "t"}, protocol.RedriveReply{Redriven: 2}, "topic=t", "count=2"},
	function(protocol.FunctionRedriveMessage): {protocol.MessageRequest{MessageID: "m"}, protocol.MessageReply{Redriven: 1}, "message=m", "count=1"},
	function(protocol.FunctionDiscardMessage): {protocol.MessageRequest{MessageID: "m"}, protocol.MessageReply{}, "message=m", "count=0"},
	protocol.OpDLQEdit.Subject:                {protocol.DLQEditRequest{MessageID: "m", Payload: []byte("secret"), Redrive: true}, protocol.DeadLetter{Queue: "q", Edits: 2, Payload: []byte("secret")}, "message=m redrive=true", "queue=q edits=2"},
	protocol.OpDLQImport.Subject:              {protocol.DLQImportRequest{DeadLetters: make([]protocol.DeadLetter, 3)}, protocol.DLQImportReply{Imported: 2, Skipped: 1}, "dead_letters=3", "imported=2 skipped=1"},
	protocol.OpDLQRedrive.Subject:             {protocol.DLQOpRequest{All: true}, protocol.DLQOpReply{Count: 3, Refused: 1}, "all=true", "count=3 refused=1"},
	protocol.OpDLQDiscard.Subject:             {protocol.DLQOpRequest{Queue: "a b=c\n"}, protocol.DLQOpReply{}, `queue="a b=c\n"`, "count=0"},
	protocol.OpDelayedRelease.Subject:         {protocol.DelayedOpRequest{Execution: "e"}, protocol.DelayedOpReply{Count: 1}, "execution=e", "count=1"},
	protocol.OpDelayedCancel.Subject:          {protocol.DelayedOpRequest{MessageID: "m"}, protocol.DelayedOpReply{}, "message=m", "count=0"},
	protocol.OpQueueRemove.Subject: {
		protocol.QueueRemoveRequest{Queue: "q", Purge: true}, protocol.QueueRemoveReply{Removed: true, Discarded: 4}, "queue=q purge=true", "removed=true discarded=4",
	},
	protocol.OpQueuePause.Subject:  {protocol.QueuePauseRequest{Topic: "t"}, protocol.QueuePauseReply{Queues: 2, Changed: 1}, "topic=t", "queues=2 changed=1"},
	protocol.OpQueueResume.Subject: {protocol.QueuePauseRequest{Queue: "q"}, protocol.QueuePauseReply{Queues: 1}, "queue=q", "queues=1 changed=0"},
	protocol.OpQueuePurge.Subject:  {protocol.QueuePurgeRequest{Execution: "e", Delayed: true}, protocol.QueuePurgeReply{Queues: 1, Delayed: 2}, "execution=e delayed=true", "queues=1 ready=0 delayed=2"},
	protocol.OpCancel.Subject:      {protocol.CancelRequest{MessageID: "m"}, protocol.CancelReply{Running: 1}, "message=m", "running=1"},
	protocol.OpTaskRedrive.Subject: {
		protocol.TaskStartRequest{Selector: protocol.DLQSelector{Cause: "c", Since: time.Unix(0, 0), Search: secret, Filter: secretJSON}, Limit: 5, Rate: 0.5},
		protocol.Task{ID: "t", State: protocol.TaskRunning, Total: 5},
		"cause=c since=1970-01-01T00:00:00Z search=true filter=true limit=5 rate=0.5", "task=t state=running total=5",
	},
	protocol.OpTaskDiscard.Subject:    {protocol.TaskStartRequest{All: true}, protocol.Task{ID: "t"}, "all=true", "task=t total=0"},
	protocol.OpTaskMove.Subject:       {protocol.BrokerMoveRequest{Pattern: "/jobs/a", To: "b", Rate: 5}, protocol.Task{ID: "t"}, "pattern=/jobs/a to=b rate=5", "task=t total=0"},
	protocol.OpTaskPause.Subject:      {protocol.TaskRequest{ID: "t"}, protocol.Task{Total: 5, Done: 2}, "task=t", "total=5 done=2"},
	protocol.OpTaskResume.Subject:     {protocol.TaskResumeRequest{ID: "t", Rate: 10}, protocol.Task{}, "task=t rate=10", "total=0"},
	protocol.OpTaskCancel.Subject:     {protocol.TaskRequest{ID: "t"}, protocol.Task{}, "task=t", "total=0"},
	protocol.OpObserverRemove.Subject: {protocol.ObserverRemoveRequest{Queue: "t::@g"}, protocol.ObserverRemoveReply{DeadLetters: 1}, "queue=t::@g", "dead_letters=1"},
	protocol.OpExecutionClose.Subject: {
		protocol.ExecutionCloseRequest{Execution: "e", Purge: true}, protocol.Execution{State: protocol.ExecutionDeleted}, "execution=e purge=true", "state=deleted",
	},
	protocol.OpExecutionReopen.Subject: {protocol.ExecutionReopenRequest{Execution: "e"}, protocol.Empty{}, "execution=e", ""},
	protocol.OpWebhookSet.Subject: {
		protocol.WebhookSetRequest{Name: "w", Secret: secret, WebhookSpec: protocol.WebhookSpec{URL: "https://h/" + secret, Topic: "t"}},
		protocol.Webhook{Revision: 1},
		"webhook=w topic=t", "revision=1",
	},
	protocol.OpWebhookRotate.Subject: {protocol.WebhookRotateRequest{Name: "w", Secret: secret}, protocol.Webhook{SecretRef: secret}, "webhook=w", ""},
	protocol.OpWebhookRemove.Subject: {protocol.WebhookRequest{Name: "w"}, protocol.Empty{}, "webhook=w", ""},
	protocol.OpScheduleAdd.Subject: {
		protocol.ScheduleAddRequest{ScheduleSpec: protocol.ScheduleSpec{Name: "s", Cron: "0 3 * * *", Topic: "t", Payload: []byte(secret), Headers: map[string]string{"a": secret}}},
		protocol.ScheduleAddReply{Changed: true},
		`schedule=s topic=t cron="0 3 * * *"`, "",
	},
	protocol.OpScheduleRemove.Subject: {protocol.ScheduleRemoveRequest{Name: "s"}, protocol.Empty{}, "schedule=s", ""},
	protocol.SubjectRouterShard + "*." + protocol.VerbAcceptLoss: {
		protocol.AcceptLossRequest{}, protocol.AcceptLossReply{Missing: 2}, "all=true", "missing=2",
	},
	protocol.OpConfigEdit.Subject: {
		protocol.ConfigEdit{Change: secretJSON, Replace: true},
		protocol.ConfigEditReply{ConfigRevision: protocol.ConfigRevision{
			Revision: 7, Differences: []protocol.ConfigDifference{{Key: "a.b", Before: secretJSON}, {Key: "c", After: secretJSON}},
		}},
		"config=mesh replace=true", "revision=7 keys=a.b,c",
	},
	protocol.OpUserAdd.Subject: {
		protocol.UserAddRequest{
			Name: "u", Role: protocol.RoleWorker, Restrictions: protocol.Restrictions{Executions: []string{"a", "b"}}, Credential: protocol.Credential{TokenHash: secret},
		},
		protocol.User{},
		"user=u role=worker executions=a,b", "",
	},
	protocol.OpUserRotate.Subject:      {protocol.UserRotateRequest{Name: "u", GraceMs: 5, Credential: protocol.Credential{TokenHash: secret}}, protocol.User{}, "user=u grace_ms=5", ""},
	protocol.OpUserLimits.Subject:      {protocol.UserLimitsRequest{Name: "u", Limits: protocol.Limits{"workers": 10, "queues": 0}}, protocol.User{}, "user=u limits=queues:0,workers:10", ""},
	protocol.OpUserRemove.Subject:      {protocol.UserRemoveRequest{Name: "u"}, protocol.Empty{}, "user=u", ""},
	protocol.OpUpgradeFinalize.Subject: {protocol.FinalizeRequest{}, protocol.FinalizeReply{PreviousLevel: 1, Level: 2}, "format=mesh", "previous_level=1 level=2"},
	protocol.OpClusterRemove.Subject:   {protocol.NodeRemoveRequest{Node: "u"}, protocol.Empty{}, "node=u", ""},
	protocol.SubjectBackupBegin:        {protocol.BackupRequest{}, protocol.Empty{}, "all=true", ""},
}

func function(id string) string { return protocol.FunctionSubject("*", id) }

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
		want := protocol.AuditLogEntry{Actor: "alice", Action: rule.Action, Target: sample.target, Result: protocol.AuditLogOK, Detail: sample.detail}
		if got != want || !isChange {
			t.Errorf("%s: got %+v (recorded: %t), want %+v", rule.Subject, got, isChange, want)
		}
	}
}

func TestRules_OperatorChangesHaveAction(t *testing.T) {
	readOnly := []string{protocol.OpAuditLog.Subject, protocol.OpUsers.Subject, protocol.SubjectBackupRead, protocol.OpClusterVerify.Subject}
	for _, rule := range access.Rules() {
		if access.Includes(rule.Role, protocol.RoleOperator) && rule.Action == "" && !slices.Contains(readOnly, rule.Subject) {
			t.Errorf("the %s rule for %s has no Action: add one, or list the subject as read-only in this test", rule.Role, rule.Subject)
		}
	}
}

func TestStream_IsUnreachableByUsers(t *testing.T) {
	for _, role := range []protocol.Role{protocol.RoleProducer, protocol.RoleWorker, protocol.RoleViewer, protocol.RoleOperator, protocol.RoleAdmin} {
		p := access.PermissionsOf(&protocol.User{Name: "u", Role: role})
		for _, subject := range []string{subjectPrefix + "u", "$JS.API.STREAM.PURGE." + StreamName} {
			if p.Publish.Allows(subject) || p.Subscribe.Allows(subject) {
				t.Errorf("role %s can use %s, want no access", role, subject)
			}
		}
	}
}

func TestEntry_SkipsRequestsThatAreNotChanges(t *testing.T) {
	refused := protocol.Errorf(protocol.CodeConflict, "refused")
	changed := samples[protocol.OpConfigEdit.Subject].reply
	for name, test := range map[string]struct {
		op   Operation
		want bool
	}{
		"dry run":              {Operation{Request: protocol.ConfigEdit{Check: true}, Reply: changed}, false},
		"failed dry run":       {Operation{Request: protocol.ConfigEdit{Check: true}, Err: refused}, false},
		"same configuration":   {Operation{Request: protocol.ConfigEdit{}, Reply: protocol.ConfigEditReply{}}, false},
		"abandoned broker":     {Operation{Request: protocol.ConfigEdit{Abandon: []string{"b"}}, Reply: protocol.ConfigEditReply{}}, true},
		"same definition":      {Operation{Request: protocol.DefineRequest{}, Reply: protocol.DefineReply{}}, false},
		"failed definition":    {Operation{Request: protocol.DefineRequest{}, Reply: protocol.DefineReply{}, Err: refused}, true},
		"shard without a loss": {Operation{Request: protocol.AcceptLossRequest{}, Reply: protocol.AcceptLossReply{}}, false},
		"diagnostic cleanup":   {Operation{Request: protocol.ExecutionCloseRequest{Execution: "waybill-diagnosis-1"}}, false},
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
		{Operation{Request: protocol.ConfigEdit{}, Err: protocol.Errorf(protocol.CodeInvalidArgs, "invalid value %s", secret)}, protocol.CodeInvalidArgs},
		{Operation{Request: protocol.ConfigEdit{}, Err: protocol.Errorf(protocol.CodeUnavailable, "amqp://u:%s@h is down", secret)}, protocol.CodeUnavailable},
		{Operation{Request: protocol.WebhookRequest{}, Err: errors.New(secret)}, protocol.CodeInternal},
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
