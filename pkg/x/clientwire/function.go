package clientwire

import (
	"cmp"
	"maps"
	"slices"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// IDs of the built-in functions. ProjectFunctions are available in every namespace, and
// ProviderFunctions only in DefaultNamespace. Inputs are JSON objects, and unknown fields are
// rejected.
const (
	FunctionDefine         = "queue::define"               // DefineRequest → DefineReply
	FunctionPublish        = "iii::durable::publish"       // DataRequest → null
	FunctionRedrive        = "iii::queue::redrive"         // TargetRequest → RedriveReply
	FunctionRedriveMessage = "iii::queue::redrive_message" // MessageRequest → MessageReply
	FunctionDiscardMessage = "iii::queue::discard_message" // MessageRequest → MessageReply

	FunctionListTopics    = "engine::queue::list_topics"  // Empty → []TopicSummary
	FunctionTopicStats    = "engine::queue::topic_stats"  // TargetRequest → TopicStats
	FunctionDLQTopics     = "engine::queue::dlq_topics"   // DLQTopicsRequest → []DLQTopic
	FunctionDLQMessages   = "engine::queue::dlq_messages" // DLQMessagesRequest → []DLQMessage
	FunctionFunctionsInfo = "engine::functions::info"     // FunctionInfoRequest → FunctionDetail
	FunctionWorkersList   = "engine::workers::list"       // WorkersListRequest → WorkersList
)

// Reserved function IDs. Calling them fails with FORBIDDEN. The two feeds can be subscribed to
// instead, and send an event whenever the functions or workers change. FunctionOnEngineChange is
// internal to the mesh.
const (
	FeedFunctions          = "engine::on-functions-changed" // FunctionsEvent
	FeedWorkers            = "engine::on-workers-changed"   // WorkersEvent
	FunctionOnEngineChange = "queue::on-engine-change"
)

// ProjectFunctions returns the IDs of the built-in functions that are available in every namespace.
func ProjectFunctions() []string {
	return []string{FunctionPublish, FunctionDiscardMessage, FunctionRedrive, FunctionRedriveMessage, FunctionDefine}
}

// ProviderFunctions returns the IDs of the built-in functions that are available only in
// DefaultNamespace.
func ProviderFunctions() []string {
	return []string{
		FunctionFunctionsInfo, FunctionDLQMessages, FunctionDLQTopics, protocol.FunctionEnqueue,
		FunctionListTopics, FunctionTopicStats, FunctionWorkersList,
	}
}

// IsReserved reports whether f belongs to the mesh. Workers cannot serve a reserved function, and
// jobs cannot target it.
func (f FunctionSpec) IsReserved() bool {
	where, own := reservedFunctions[f.ID]
	return own && (where == "" || where == f.Namespace)
}

// ReservedFunctions returns the functions that belong to the mesh, ordered by ID. Namespace is "*"
// for a function that is reserved in all namespaces.
func ReservedFunctions() []FunctionSpec {
	all := make([]FunctionSpec, 0, len(reservedFunctions))
	for _, id := range slices.Sorted(maps.Keys(reservedFunctions)) {
		all = append(all, FunctionSpec{Namespace: cmp.Or(reservedFunctions[id], "*"), ID: id})
	}
	return all
}

// reservedFunctions maps each reserved ID to its namespace, or to "" if it is reserved in all
// namespaces.
var reservedFunctions = func() map[string]string {
	own := map[string]string{protocol.FunctionOnMessage: "", FeedFunctions: "", FeedWorkers: "", FunctionOnEngineChange: ""}
	for _, id := range ProjectFunctions() {
		own[id] = ""
	}
	for _, id := range ProviderFunctions() {
		own[id] = protocol.DefaultNamespace
	}
	return own
}()
