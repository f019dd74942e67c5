package protocol_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"reflect"
	"strings"
	"testing"
	"unicode"

	"github.com/waybill-mq/waybill/internal/wiretest"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// documents lists every JSON type of the protocol.
var documents = []any{
	protocol.RevalidateRequest{}, protocol.RevalidateReply{},
	protocol.AcceptLossRequest{}, protocol.AcceptLossReply{},
	protocol.SetOptionsRequest{}, protocol.BrokerHistory{}, protocol.BrokerDelayedOpRequest{}, protocol.AuditOnBroker{}, protocol.EffectivePolicy{}, protocol.ValidateRequest{}, protocol.ValidateReply{}, protocol.DeregisterRequest{}, protocol.InFlightReport{}, protocol.InFlightRequest{}, protocol.DLQOpReply{}, protocol.DLQOpRequest{},
	protocol.DeadLetter{}, protocol.DLQListRequest{}, protocol.DLQPage{}, protocol.DLQExistsRequest{}, protocol.DLQExistsReply{}, protocol.DeadLetterRef{}, protocol.DLQShowRequest{}, protocol.DecideItem{},
	protocol.DLQSelector{}, protocol.DLQSearchRequest{}, protocol.DLQSearchPage{}, protocol.DLQCausesRequest{}, protocol.DLQCausesReply{}, protocol.DLQCause{}, protocol.DLQApplyRequest{}, protocol.DLQApplyReply{},
	protocol.DecideReply{}, protocol.DecideRequest{}, protocol.Decision{}, protocol.Empty{}, protocol.Error{},
	protocol.CloseReply{}, protocol.CloseRequest{}, protocol.Execution{}, protocol.ExecutionCloseRequest{}, protocol.ExecutionCounts{},
	protocol.ExecutionCountsPage{}, protocol.ExecutionReopenRequest{}, protocol.ExecutionsPage{}, protocol.ExecutionsRequest{},
	protocol.CompletedDelivery{}, protocol.FunctionInfo{}, protocol.FunctionSpec{}, protocol.FunctionsPage{}, protocol.FunctionsRequest{},
	protocol.RegisterRequest{}, protocol.Keepalive{}, protocol.KeepaliveReply{}, protocol.Load{}, protocol.DiskSpace{}, protocol.Usage{}, protocol.ShardLoad{}, protocol.PublishAck{},
	protocol.StorageRequest{}, protocol.Storage{},
	protocol.ShardInfo{}, protocol.PolicyRequest{},
	protocol.StoredOptions{}, protocol.RouteDepth{}, protocol.QueueStall{},
	protocol.QueueInfo{}, protocol.QueuesPage{}, protocol.QueuesRequest{}, protocol.Ready{}, protocol.RegisterReply{},
	protocol.RefusedSubscription{}, protocol.ObserversRequest{}, protocol.ObserversPage{}, protocol.ObserverInfo{}, protocol.ObserverOwner{}, protocol.ObserverRemoveRequest{}, protocol.ObserverRemoveReply{}, protocol.DeleteQueueRequest{}, protocol.DeleteQueueReply{},
	protocol.Settings{}, protocol.ObserverSettings{}, protocol.RegisteredSubscription{}, protocol.Stats{}, protocol.LedgerAudit{}, protocol.HistoryRequest{}, protocol.HistoryReply{}, protocol.FilteredSubscription{}, protocol.History{}, protocol.HistoryEvent{}, protocol.EntryRequest{}, protocol.EntryState{}, protocol.AuditGap{}, protocol.AuditRoute{}, protocol.AuditHandovers{}, protocol.AuditSpan{}, protocol.Subscription{}, protocol.SubscriptionInfo{},
	protocol.SubscriptionSpec{}, protocol.RateLimits{}, protocol.QueueOptions{}, protocol.SubscriptionsPage{}, protocol.SubscriptionsRequest{}, protocol.Worker{},
	protocol.DelayedOpReply{}, protocol.DelayedOpRequest{}, protocol.DelayedListRequest{}, protocol.DelayedMessage{}, protocol.DelayedPage{},
	protocol.QueuePauseRequest{}, protocol.QueuePauseReply{}, protocol.QueuePurgeRequest{}, protocol.QueuePurgeReply{},
	protocol.PeekRequest{}, protocol.PeekPage{}, protocol.ReadyMessage{}, protocol.CancelRequest{}, protocol.CancelReply{}, protocol.CancelSignal{},
	protocol.WorkerChanged{}, protocol.WorkersPage{}, protocol.WorkersRequest{},
	protocol.Webhook{}, protocol.WebhookRequest{}, protocol.WebhookRotateRequest{}, protocol.WebhookSetRequest{}, protocol.WebhookSpec{},
	protocol.QueueDefinition{}, protocol.EnqueueRequest{}, protocol.EnqueueReply{}, protocol.DefineRequest{}, protocol.DefineReply{}, protocol.QueueRemoveRequest{},
	protocol.QueueRemoveReply{}, protocol.DefinitionsRequest{}, protocol.DefinitionsPage{}, protocol.DefinedQueue{}, protocol.ConfigChanged{}, protocol.ShardDefineRequest{},
	protocol.ShardDefineReply{}, protocol.UnservedFunction{}, protocol.ServedFunction{}, protocol.DeclaredFunction{},
	protocol.WebhooksPage{}, protocol.WebhooksRequest{},
	protocol.TargetRequest{}, protocol.DataRequest{}, protocol.RedriveReply{}, protocol.MessageRequest{}, protocol.MessageReply{}, protocol.TopicSummary{}, protocol.TopicStats{},
	protocol.DLQEditRequest{}, protocol.DLQImportRequest{}, protocol.DLQImportReply{}, protocol.DLQRetention{},
	protocol.DLQTopicsRequest{}, protocol.DLQTopic{}, protocol.DLQMessagesRequest{}, protocol.DLQMessage{}, protocol.FunctionInfoRequest{}, protocol.FunctionDetail{},
	protocol.WorkersListRequest{}, protocol.WorkersList{}, protocol.ListedWorker{}, protocol.WorkerName{}, protocol.WorkersEvent{}, protocol.FunctionsEvent{},
	protocol.Config{}, protocol.Adapter{}, protocol.ConfigRequest{}, protocol.StoredConfig{}, protocol.ConfigRevision{}, protocol.ConfigDifference{}, protocol.ConfigEdit{}, protocol.ConfigEditReply{},
	protocol.User{}, protocol.Restrictions{}, protocol.Credential{}, protocol.UserList{}, protocol.UserAddRequest{}, protocol.UserRotateRequest{}, protocol.UserLimitsRequest{}, protocol.UserRemoveRequest{},
	protocol.ConfigHistoryRequest{}, protocol.ConfigHistory{},
	protocol.Task{}, protocol.TaskStartRequest{}, protocol.TaskRequest{}, protocol.TaskResumeRequest{}, protocol.TasksRequest{}, protocol.TasksPage{}, protocol.BrokerMoveRequest{},
	protocol.ScheduleSpec{}, protocol.Schedule{}, protocol.ScheduleAddRequest{}, protocol.ScheduleAddReply{}, protocol.ScheduleRemoveRequest{}, protocol.SchedulesRequest{}, protocol.SchedulesPage{},
	protocol.AuditLogRequest{}, protocol.AuditLogPage{}, protocol.AuditLogEntry{},
	protocol.ExecutionStatus{},
	protocol.UpgradeStatus{}, protocol.UpgradeInstance{}, protocol.UpgradeFeature{}, protocol.FinalizeRequest{}, protocol.FinalizeReply{},
	protocol.BackupRequest{}, protocol.VerifyRequest{}, protocol.VerifyReply{}, protocol.NodeFault{},
	protocol.NodeRemoveRequest{}, protocol.ClusterStatus{}, protocol.ClusterNode{}, protocol.ClusterStore{}, protocol.Replica{}, protocol.ClusterInstance{},
	protocol.Broker{}, protocol.Route{}, protocol.Placement{}, protocol.PlacedBroker{}, protocol.PrepareReply{}, protocol.DuplicateBroker{}, protocol.ShardCoverage{}, protocol.BrokersRequest{}, protocol.BrokersPage{}, protocol.BrokerInfo{}, protocol.BrokerStats{},
}

// fixtureName returns the file name prefix for a type, such as publish_ack for PublishAck.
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
	known := map[string]bool{"PublishStamp": true, "Optional": true, "Operation": true, "OperationInfo": true} // not JSON objects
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
