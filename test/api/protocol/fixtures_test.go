package protocol_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"reflect"
	"strings"
	"testing"
	"unicode"

	"github.com/waybill-mq/waybill/internal/testkit/wiretest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// documents lists every JSON type of the protocol.
var documents = []any{
	clientwire.RevalidateRequest{}, clientwire.RevalidateReply{},
	wire.AcceptLossRequest{}, wire.AcceptLossReply{},
	wire.Declarer{}, wire.Declaration{}, wire.OptionsRequest{}, wire.OptionsReport{}, wire.ReportedOption{},
	wire.SetOptionsRequest{}, wire.BrokerHistory{}, wire.AuditOnBroker{}, wire.EffectivePolicy{}, wire.ValidateRequest{}, wire.ValidateReply{}, clientwire.DeregisterRequest{}, clientwire.InFlightReport{}, clientwire.InFlightRequest{}, wire.DLQOpReply{}, wire.DLQOpRequest{},
	protocol.DeadLetter{}, wire.DLQListRequest{}, wire.DLQPage{}, wire.DLQExistsRequest{}, wire.DLQExistsReply{}, wire.DeadLetterRef{}, wire.DLQShowRequest{}, wire.DecideItem{},
	wire.DLQSelector{}, wire.DLQSearchRequest{}, wire.DLQSearchPage{}, wire.DLQCausesRequest{}, wire.DLQCausesReply{}, wire.DLQCause{}, wire.DLQApplyRequest{}, wire.DLQApplyReply{},
	wire.DecideReply{}, wire.DecideRequest{}, wire.Decision{}, protocol.Empty{}, protocol.Error{},
	clientwire.ExecutionStatusRequest{}, clientwire.ExecutionCloseRequest{}, clientwire.ExecutionCancelRequest{}, clientwire.ResendRequest{},
	clientwire.ExecutionStartRequest{}, clientwire.ExecutionSkipRequest{}, clientwire.ResultsRequest{}, clientwire.ResultsPage{},
	clientwire.Ending{}, clientwire.ExecutionSignalRequest{}, protocol.AwaitedSignal{}, protocol.EndJob{}, protocol.RunEnd{}, protocol.EndReport{},
	protocol.StageMessage{}, protocol.StageResult{}, protocol.JoinStatus{}, protocol.FailedItem{}, protocol.FailedAttempt{}, protocol.StageProgress{},
	wire.DelayedCountRequest{}, wire.DelayedCountReply{}, wire.DelayedCount{},
	wire.HoldingsRequest{}, wire.HoldingsReply{}, wire.Holding{}, wire.DiscardedHint{}, wire.ForgetOptionsRequest{},
	wire.ExecutionRequest{}, wire.ExecutionRecord{}, wire.EndingMessage{}, wire.RouteTiming{}, wire.Removals{}, wire.ExecutionsPage{}, wire.ExecutionsRequest{},
	wire.PruneRequest{}, wire.PruneReply{},
	clientwire.CompletedDelivery{}, wire.FunctionInfo{}, clientwire.FunctionSpec{}, wire.FunctionsPage{}, wire.FunctionsRequest{},
	clientwire.RegisterRequest{}, clientwire.Application{}, clientwire.Keepalive{}, clientwire.KeepaliveReply{}, wire.Load{}, wire.DiskSpace{}, wire.Usage{}, wire.ShardLoad{},
	wire.RunLoad{}, wire.RunClass{}, wire.RankedRun{}, wire.RunClaim{}, protocol.PublishAck{},
	wire.StorageRequest{}, wire.Storage{},
	clientwire.ShardInfo{}, wire.PolicyRequest{},
	wire.StoredOptions{}, wire.RouteDepth{}, wire.RunStats{}, wire.QueueStall{}, wire.IncompatibleMessages{},
	wire.QueueInfo{}, wire.QueuesPage{}, wire.QueuesRequest{}, wire.Ready{}, clientwire.RegisterReply{},
	clientwire.RefusedSubscription{}, wire.ObserversRequest{}, wire.ObserversPage{}, wire.ObserverInfo{}, wire.ObserverOwner{}, wire.ObserverRemoveRequest{}, wire.ObserverRemoveReply{}, wire.DeleteQueueRequest{}, wire.DeleteQueueReply{},
	wire.ObserverExpireRequest{}, wire.ObserverExpireReply{}, wire.MemberFilter{},
	wire.Settings{}, wire.ObserverSettings{}, clientwire.RegisteredSubscription{}, wire.Stats{}, wire.LedgerAudit{}, wire.HistoryRequest{}, wire.HistoryReply{}, wire.FilteredSubscription{}, wire.History{}, wire.HistoryEvent{}, wire.EntryRequest{}, wire.EntryState{}, wire.AuditGap{}, wire.AuditRoute{}, wire.AuditHandovers{}, wire.AuditSpan{}, wire.Subscription{}, wire.SubscriptionInfo{},
	clientwire.SubscriptionSpec{}, wire.RateLimits{}, wire.SharedRates{}, protocol.QueueOptions{}, wire.SubscriptionsPage{}, wire.SubscriptionsRequest{}, wire.Worker{},
	wire.DelayedOpReply{}, wire.DelayedOpRequest{}, wire.DelayedListRequest{}, wire.DelayedMessage{}, wire.DelayedPage{},
	wire.BrokerDelayedReply{},
	wire.QueuePauseRequest{}, wire.QueuePauseReply{}, wire.QueuePurgeRequest{}, wire.QueuePurgeReply{},
	wire.MessagesRequest{}, wire.MessagesPage{}, wire.ListedMessage{}, wire.WorkerLoad{},
	wire.PeekRequest{}, wire.PeekPage{}, wire.ReadyMessage{}, wire.CancelRequest{}, wire.CancelReply{}, clientwire.CancelSignal{},
	clientwire.DeadLetterNotice{},
	wire.WorkerChanged{}, wire.WorkersPage{}, wire.WorkersRequest{},
	wire.Webhook{}, wire.WebhookRequest{}, wire.WebhookRotateRequest{}, wire.WebhookSetRequest{}, wire.WebhookSpec{},
	wire.QueueDefinition{}, wire.EnqueueRequest{}, wire.EnqueueReply{}, protocol.DefineRequest{}, protocol.DefineReply{}, wire.QueueRemoveRequest{},
	wire.QueueRemoveReply{}, wire.DefinitionsRequest{}, wire.DefinitionsPage{}, wire.DefinedQueue{}, wire.ConfigChanged{}, wire.ShardDefineRequest{},
	wire.ShardDefineReply{}, wire.UnservedFunction{}, clientwire.ServedFunction{}, clientwire.DeclaredFunction{},
	wire.WebhooksPage{}, wire.WebhooksRequest{},
	wire.TargetRequest{}, wire.DataRequest{}, wire.RedriveReply{}, wire.MessageRequest{}, wire.MessageReply{}, wire.TopicSummary{}, wire.TopicStats{},
	wire.DLQEditRequest{}, wire.DLQRetention{},
	wire.DLQTopicsRequest{}, wire.DLQTopic{}, wire.DLQMessagesRequest{}, wire.DLQMessage{}, wire.FunctionInfoRequest{}, wire.FunctionDetail{},
	wire.WorkersListRequest{}, wire.WorkersList{}, wire.ListedWorker{}, wire.WorkerName{}, wire.WorkersEvent{}, wire.FunctionsEvent{},
	wire.Config{}, wire.Adapter{}, wire.ConfigRequest{}, wire.StoredConfig{}, wire.ConfigRevision{}, wire.ConfigDifference{}, wire.ConfigEdit{}, wire.ConfigEditReply{},
	wire.User{}, wire.Restrictions{}, wire.Credential{}, wire.UserList{}, wire.UserAddRequest{}, wire.UserRotateRequest{}, wire.UserLimitsRequest{}, wire.UserRemoveRequest{},
	wire.ConfigHistoryRequest{}, wire.ConfigHistory{},
	wire.Task{}, wire.TaskStartRequest{}, wire.TaskRequest{}, wire.TaskResumeRequest{}, wire.TasksRequest{}, wire.TasksPage{},
	wire.ScheduleSpec{}, wire.RunSettings{}, wire.Schedule{}, wire.ScheduleAddRequest{}, wire.ScheduleAddReply{}, wire.ScheduleRemoveRequest{}, wire.SchedulesRequest{}, wire.SchedulesPage{},
	wire.ScheduleRequest{}, wire.SchedulePauseReply{}, wire.ScheduleTriggerRequest{}, wire.ScheduleTrigger{}, wire.ScheduleTriggerReply{},
	clientwire.DeclaredSchedule{}, clientwire.ExecutionList{}, clientwire.QueueCounts{}, wire.QueueCountsRequest{}, wire.HeldRequest{}, wire.HeldPage{},
	wire.AuditLogRequest{}, wire.AuditLogPage{}, wire.AuditLogEntry{},
	protocol.MessageStatus{}, clientwire.MessageStatusRequest{}, clientwire.MessageCancelRequest{}, clientwire.Progress{},
	protocol.ExecutionStatus{}, protocol.RouteStatus{}, protocol.ExecutionCounts{},
	wire.UpgradeStatus{}, wire.UpgradeInstance{}, wire.UpgradeFeature{}, wire.FinalizeRequest{}, wire.FinalizeReply{},
	wire.MeshResumeRequest{}, wire.MeshResumeReply{},
	wire.BackupRequest{}, wire.VerifyRequest{}, wire.VerifyReply{}, wire.NodeFault{},
	wire.NodeRemoveRequest{}, wire.ClusterStatus{}, wire.ClusterNode{}, wire.ClusterStore{}, wire.Replica{}, wire.ClusterInstance{},
	wire.Broker{}, wire.Route{}, wire.Placement{}, wire.PlacedBroker{}, wire.PrepareReply{}, wire.DuplicateBroker{}, wire.ShardCoverage{}, wire.BrokersRequest{}, wire.BrokersPage{}, wire.BrokerInfo{}, wire.BrokerStats{},
}

// fixtureName returns the name of a type's fixtures, such as publish_ack for PublishAck.
func fixtureName(document any) string {
	var b strings.Builder
	for i, r := range strings.ReplaceAll(reflect.TypeOf(document).Name(), "DLQ", "Dlq") {
		if unicode.IsUpper(r) && i > 0 {
			b.WriteByte('_')
		}
		b.WriteRune(unicode.ToLower(r))
	}
	return b.String()
}

func TestFixtures_CoverEveryType(t *testing.T) {
	known := map[string]bool{ // not JSON objects
		"PublishStamp": true, "PublishSlot": true, "Optional": true, "Operation": true, "OperationInfo": true, "WorkersDigest": true,
		"OptionDefinition": true, "OptionType": true,
	}
	for _, document := range documents {
		known[reflect.TypeOf(document).Name()] = true
	}
	for _, path := range sourceFiles(t) {
		if strings.HasSuffix(path, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		ast.Inspect(file, func(n ast.Node) bool {
			spec, ok := n.(*ast.TypeSpec)
			if !ok {
				return true
			}
			if _, isStruct := spec.Type.(*ast.StructType); isStruct && spec.Name.IsExported() && !known[spec.Name.Name] {
				t.Errorf("%s: add %s to documents in fixtures_test.go", path, spec.Name.Name)
			}
			return false
		})
	}
}

func TestFixtures_StayCompatible(t *testing.T) {
	byName := make(map[string]any)
	for _, document := range documents {
		byName[fixtureName(document)] = document
	}
	wiretest.Check(t, "v1", byName)
}
