package protocol_test

import (
	"encoding/json"
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"
	"unicode"

	"github.com/google/go-cmp/cmp"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// fixtures holds one JSON document per file. A released file must never be changed or removed.
//   - <type>.json and <type>.<n>.json have every field that existed when they were written.
//   - <type>.minimal.json has the fewest fields that a client may send.
//   - <type>.future.json has fields and values that this version does not know.
const fixtures = "testdata/wire/v1"

var newFixtures = flag.Bool("wire.new", false, "write a fixture for each type that has fields missing from its fixtures")

// documents lists every JSON type of the protocol.
var documents = []any{
	protocol.RevalidateRequest{}, protocol.RevalidateReply{},
	protocol.AcceptLossRequest{}, protocol.AcceptLossReply{},
	protocol.BrokerDLQOpRequest{}, protocol.BrokerDLQPage{}, protocol.BrokerDLQListRequest{}, protocol.BrokerHistory{}, protocol.BrokerDelayedOpRequest{}, protocol.AuditOnBroker{}, protocol.EffectivePolicy{}, protocol.ValidateRequest{}, protocol.ValidateReply{}, protocol.DeregisterRequest{}, protocol.InFlightReport{}, protocol.InFlightRequest{}, protocol.DLQOpReply{}, protocol.DLQOpRequest{},
	protocol.DeadLetter{}, protocol.DLQListRequest{}, protocol.DLQPage{}, protocol.DLQExistsRequest{}, protocol.DLQExistsReply{}, protocol.DeadLetterRef{}, protocol.DLQShowRequest{}, protocol.DecideItem{},
	protocol.DecideReply{}, protocol.DecideRequest{}, protocol.Decision{}, protocol.Empty{}, protocol.Error{},
	protocol.CloseReply{}, protocol.CloseRequest{}, protocol.Execution{}, protocol.ExecutionCloseRequest{}, protocol.ExecutionCounts{},
	protocol.ExecutionCountsPage{}, protocol.ExecutionReopenRequest{}, protocol.ExecutionsPage{}, protocol.ExecutionsRequest{},
	protocol.CompletedDelivery{}, protocol.FunctionInfo{}, protocol.FunctionSpec{}, protocol.FunctionsPage{}, protocol.FunctionsRequest{},
	protocol.RegisterRequest{}, protocol.Keepalive{}, protocol.KeepaliveReply{}, protocol.Load{}, protocol.DiskSpace{}, protocol.Usage{}, protocol.ShardLoad{}, protocol.PublishAck{},
	protocol.StorageRequest{}, protocol.Storage{},
	protocol.ShardInfo{}, protocol.Policy{}, protocol.PolicyRequest{},
	protocol.Ordering{}, protocol.QueueOptions{},
	protocol.QueueInfo{}, protocol.QueuesPage{}, protocol.QueuesRequest{}, protocol.Ready{}, protocol.RegisterReply{},
	protocol.RefusedSubscription{}, protocol.ObserversRequest{}, protocol.ObserversPage{}, protocol.ObserverInfo{}, protocol.ObserverOwner{}, protocol.ObserverRemoveRequest{}, protocol.ObserverRemoveReply{}, protocol.DeleteQueueRequest{}, protocol.DeleteQueueReply{},
	protocol.Settings{}, protocol.ObserverSettings{}, protocol.RegisteredSubscription{}, protocol.Stats{}, protocol.LedgerAudit{}, protocol.HistoryRequest{}, protocol.HistoryReply{}, protocol.FilteredSubscription{}, protocol.History{}, protocol.HistoryEvent{}, protocol.EntryRequest{}, protocol.EntryState{}, protocol.AuditGap{}, protocol.AuditRoute{}, protocol.AuditHandovers{}, protocol.AuditSpan{}, protocol.Subscription{}, protocol.SubscriptionInfo{},
	protocol.SubscriptionSpec{}, protocol.Tuning{}, protocol.SubscriptionsPage{}, protocol.SubscriptionsRequest{}, protocol.Worker{},
	protocol.DelayedOpReply{}, protocol.DelayedOpRequest{}, protocol.DelayedListRequest{}, protocol.DelayedMessage{}, protocol.DelayedPage{},
	protocol.WorkerChanged{}, protocol.WorkersPage{}, protocol.WorkersRequest{},
	protocol.Webhook{}, protocol.WebhookRequest{}, protocol.WebhookRotateRequest{}, protocol.WebhookSetRequest{}, protocol.WebhookSpec{},
	protocol.QueueDefinition{}, protocol.EnqueueRequest{}, protocol.EnqueueReply{}, protocol.DefineRequest{}, protocol.DefineReply{}, protocol.QueueRemoveRequest{},
	protocol.QueueRemoveReply{}, protocol.DefinitionsRequest{}, protocol.DefinitionsPage{}, protocol.DefinedQueue{}, protocol.ConfigChanged{}, protocol.ShardDefineRequest{},
	protocol.ShardDefineReply{}, protocol.UnservedFunction{}, protocol.ServedFunction{}, protocol.DeclaredFunction{},
	protocol.WebhooksPage{}, protocol.WebhooksRequest{},
	protocol.TargetRequest{}, protocol.DataRequest{}, protocol.RedriveReply{}, protocol.MessageRequest{}, protocol.MessageReply{}, protocol.TopicSummary{}, protocol.TopicStats{},
	protocol.DLQTopicsRequest{}, protocol.DLQTopic{}, protocol.DLQMessagesRequest{}, protocol.DLQMessage{}, protocol.FunctionInfoRequest{}, protocol.FunctionDetail{},
	protocol.WorkersListRequest{}, protocol.WorkersList{}, protocol.ListedWorker{}, protocol.WorkerName{}, protocol.WorkersEvent{}, protocol.FunctionsEvent{},
	protocol.Config{}, protocol.Adapter{}, protocol.ConfigRequest{}, protocol.StoredConfig{}, protocol.ConfigRevision{}, protocol.ConfigDifference{}, protocol.ConfigEdit{}, protocol.ConfigEditReply{},
	protocol.User{}, protocol.Restrictions{}, protocol.Credential{}, protocol.UserList{}, protocol.UserAddRequest{}, protocol.UserRotateRequest{}, protocol.UserLimitsRequest{}, protocol.UserRemoveRequest{},
	protocol.ConfigHistoryRequest{}, protocol.ConfigHistory{},
	protocol.AuditLogRequest{}, protocol.AuditLogPage{}, protocol.AuditLogEntry{},
	protocol.UpgradeStatus{}, protocol.UpgradeInstance{}, protocol.UpgradeFeature{}, protocol.FinalizeRequest{}, protocol.FinalizeReply{},
	protocol.BackupRequest{}, protocol.NodeRemoveRequest{}, protocol.ClusterStatus{}, protocol.ClusterNode{}, protocol.ClusterStore{}, protocol.Replica{}, protocol.ClusterInstance{},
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
	known := map[string]bool{"PublishStamp": true} // part of a subject, not JSON
	for _, document := range documents {
		known[reflect.TypeOf(document).Name()] = true
	}
	sources, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}
	for _, source := range sources {
		if strings.HasSuffix(source, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), source, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		ast.Inspect(file, func(n ast.Node) bool {
			spec, ok := n.(*ast.TypeSpec)
			if !ok {
				return true
			}
			if _, isStruct := spec.Type.(*ast.StructType); isStruct && spec.Name.IsExported() && !known[spec.Name.Name] {
				t.Errorf("%s: add %s to documents in wire_test.go", source, spec.Name.Name)
			}
			return false
		})
	}
}

func TestFixtures_RoundTrip(t *testing.T) {
	byName := map[string]reflect.Type{}
	for _, document := range documents {
		byName[fixtureName(document)] = reflect.TypeOf(document)
	}
	files, err := os.ReadDir(fixtures)
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range files {
		t.Run(file.Name(), func(t *testing.T) {
			name, _, _ := strings.Cut(file.Name(), ".")
			document, ok := byName[name]
			if !ok {
				t.Fatalf("fixture %s has no type; released types must remain decodable", name)
			}
			wire := readFixture(t, file.Name())
			first := decode(t, document, wire)
			again := encode(t, first)
			if diff := cmp.Diff(first, decode(t, document, again)); diff != "" {
				t.Errorf("round trip changed the value (-before +after):\n%s", diff)
			}
			if !strings.HasSuffix(file.Name(), ".future.json") {
				requireSubset(t, name, decodeGeneric(t, wire), decodeGeneric(t, again))
			}
		})
	}
}

func readFixture(t *testing.T, name string) []byte {
	t.Helper()
	wire, err := os.ReadFile(filepath.Join(fixtures, name))
	if err != nil {
		t.Fatal(err)
	}
	return wire
}

func decode(t *testing.T, document reflect.Type, wire []byte) any {
	t.Helper()
	value := reflect.New(document)
	if err := json.Unmarshal(wire, value.Interface()); err != nil {
		t.Fatalf("failed to decode %s: %v\n%s", document, err, wire)
	}
	return value.Elem().Interface()
}

func encode(t *testing.T, document any) []byte {
	t.Helper()
	wire, err := json.Marshal(document)
	if err != nil {
		t.Fatal(err)
	}
	return wire
}

func decodeGeneric(t *testing.T, wire []byte) any {
	t.Helper()
	decoder := json.NewDecoder(strings.NewReader(string(wire)))
	decoder.UseNumber() // preserves 64-bit integers
	var value any
	if err := decoder.Decode(&value); err != nil {
		t.Fatal(err)
	}
	return value
}

// requireSubset fails the test unless got contains every field and value of want.
func requireSubset(t *testing.T, at string, want, got any) {
	t.Helper()
	switch want := want.(type) {
	case map[string]any:
		object, ok := got.(map[string]any)
		if !ok {
			t.Errorf("%s: got %v, want an object", at, got)
		}
		for key, value := range want {
			if _, there := object[key]; !there {
				t.Errorf("%s.%s is lost", at, key)
				continue
			}
			requireSubset(t, at+"."+key, value, object[key])
		}
	case []any:
		array, ok := got.([]any)
		if !ok || len(array) != len(want) {
			t.Errorf("%s: want %v, got %v", at, want, got)
			return
		}
		for i := range want {
			requireSubset(t, fmt.Sprintf("%s[%d]", at, i), want[i], array[i])
		}
	default:
		if want != got {
			t.Errorf("%s: want %v, got %v", at, want, got)
		}
	}
}

// Every field needs a fixture, or it could be renamed without a test failing.
func TestFixtures_CoverEveryField(t *testing.T) {
	for _, document := range documents {
		t.Run(fixtureName(document), func(t *testing.T) {
			value := reflect.New(reflect.TypeOf(document)).Elem()
			fill(value, "")
			wanted := encode(t, value.Interface())
			missing := fieldPaths("", decodeGeneric(t, wanted))
			files, err := filepath.Glob(filepath.Join(fixtures, fixtureName(document)+".*"))
			if err != nil {
				t.Fatal(err)
			}
			for _, file := range files {
				if strings.HasSuffix(file, ".future.json") {
					continue
				}
				for field := range fieldPaths("", decodeGeneric(t, readFixture(t, filepath.Base(file)))) {
					delete(missing, field)
				}
			}
			switch {
			case len(missing) == 0 && len(files) > 0:
			case *newFixtures:
				writeFixture(t, fixtureName(document), wanted)
			default:
				t.Errorf("no fixture has %v: run go test ./protocol -run %s -wire.new and commit the result", missing, t.Name())
			}
		})
	}
}

func writeFixture(t *testing.T, name string, wire []byte) {
	t.Helper()
	pretty, err := json.MarshalIndent(json.RawMessage(wire), "", "  ")
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(fixtures, name+".json")
	for n := 2; ; n++ {
		file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
		if os.IsExist(err) {
			path = filepath.Join(fixtures, fmt.Sprintf("%s.%d.json", name, n))
			continue
		}
		if err != nil {
			t.Fatal(err)
		}
		if _, err := file.Write(append(pretty, '\n')); err != nil {
			t.Fatal(err)
		}
		if err := file.Close(); err != nil {
			t.Fatal(err)
		}
		return
	}
}

// fieldPaths returns the paths of all fields in a document, excluding the keys of header, counter
// and gauge maps.
func fieldPaths(at string, value any) map[string]bool {
	found := map[string]bool{}
	switch value := value.(type) {
	case map[string]any:
		for key, inner := range value {
			found[at+"."+key] = true
			if key == "headers" || key == "counters" || key == "gauges" {
				continue
			}
			for field := range fieldPaths(at+"."+key, inner) {
				found[field] = true
			}
		}
	case []any:
		for _, inner := range value {
			for field := range fieldPaths(at, inner) {
				found[field] = true
			}
		}
	}
	return found
}

// samples holds realistic values by field name.
var samples = map[string]string{
	"code": "NOT_FOUND", "deliver": "wb.v1.deliver.local.s7Hq2Vd0Kc5mWz1XbN9fRt", "durability": "fsync", "broker": "builtin",
	"execution": "019ce6d0-7b1c-7000-8000-0123456789ab", "headers": "x-tenant", "counters": "published", "gauges": "queues",
	"message_id": "019ce6d1-0000-7abc-8def-0123456789ab", "name": "web-scraper:019ce6d0", "outcome": "failed", "outcomes": "acknowledged", "kind": "observe", "topic": "orders.created", "observer_id": "billing-1", "group": "billing",
	"queue": "/queue/019ce6d0-7b1c-7000-8000-0123456789ab/scraping.tasks", "reason": "failed", "route": "scraping.tasks",
	"stream": "WAYBILL_builtin", "action": "retry_at", "actions": "dead_letter", "user": "local", "shard": "router-03", "service": "router",
}

// fill sets every field of value to a non-zero value.
func fill(value reflect.Value, name string) {
	sample := samples[name]
	if sample == "" {
		sample = name
	}
	switch {
	case value.Type() == reflect.TypeFor[time.Time]():
		value.Set(reflect.ValueOf(time.Date(2026, 3, 4, 5, 6, 7, 891_000_000, time.UTC)))
	case value.Type() == reflect.TypeFor[json.RawMessage]():
		value.SetBytes([]byte("{}"))
	case value.Type() == reflect.TypeFor[[]byte]():
		value.SetBytes([]byte{0, 'a', 0xff})
	case value.Kind() == reflect.Struct:
		for i := range value.NumField() {
			tag, _, _ := strings.Cut(value.Type().Field(i).Tag.Get("json"), ",")
			fill(value.Field(i), tag)
		}
	case value.Kind() == reflect.Pointer:
		value.Set(reflect.New(value.Type().Elem()))
		fill(value.Elem(), name)
	case value.Kind() == reflect.Slice:
		value.Set(reflect.MakeSlice(value.Type(), 1, 1))
		fill(value.Index(0), name)
	case value.Kind() == reflect.Map:
		value.Set(reflect.MakeMap(value.Type()))
		inner := reflect.New(value.Type().Elem()).Elem()
		fill(inner, "value")
		key := reflect.New(value.Type().Key()).Elem()
		fill(key, name)
		value.SetMapIndex(key, inner)
	case value.Kind() == reflect.String:
		value.SetString(sample)
	case value.Kind() == reflect.Bool:
		value.SetBool(true)
	case value.CanInt():
		value.SetInt(int64(len(name)))
	case value.CanUint():
		value.SetUint(uint64(len(name)))
	case value.CanFloat():
		value.SetFloat(float64(len(name)) + 0.5)
	default:
		panic("unsupported field type: " + value.Type().String())
	}
}
