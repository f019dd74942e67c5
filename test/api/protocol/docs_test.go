// Package protocol_test checks that the protocol documentation matches pkg/protocol.
package protocol_test

import (
	"bytes"
	"cmp"
	"encoding/json"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/santhosh-tekuri/jsonschema/v6"
	"go.yaml.in/yaml/v3"

	"github.com/waybill-mq/waybill/internal/testkit/wiretest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/harness"
	"github.com/waybill-mq/waybill/test/harness/repo"
)

func TestMain(m *testing.M) { harness.Main(m) }

var docs = repo.Path("docs/reference") + "/"

// specification returns protocol.md and the page of its extensions.
func specification(t *testing.T) string {
	t.Helper()
	return read(t, docs+"protocol.md") + read(t, repo.Path("docs/development/sdk-protocol.md"))
}

// internalSubjects lists the subjects used only between services.
var internalSubjects = map[string]bool{
	"SubjectDecide": true, "SubjectRouterShard": true, "SubjectHandover": true, "SubjectDLQShard": true, "SubjectRetryShard": true,
	"SubjectEvent": true, "SubjectLeases": true, "SubjectLoad": true, "SubjectSpace": true, "SubjectStandby": true,
}

// wireTypes lists the messages that clients exchange with the mesh. Each has a schema of the same
// name.
var wireTypes = []any{
	protocol.MessageStatus{}, clientwire.MessageStatusRequest{}, clientwire.MessageCancelRequest{},
	clientwire.RevalidateRequest{}, clientwire.RevalidateReply{}, clientwire.CancelSignal{}, protocol.ExecutionStatus{},
	protocol.RouteStatus{}, clientwire.ExecutionStatusRequest{}, clientwire.ExecutionCloseRequest{}, clientwire.ExecutionCancelRequest{}, clientwire.ResendRequest{},
	clientwire.ExecutionStartRequest{}, clientwire.ExecutionSkipRequest{}, clientwire.ResultsRequest{}, clientwire.ResultsPage{},
	clientwire.ExecutionSignalRequest{}, protocol.AwaitedSignal{}, protocol.EndJob{}, protocol.RunEnd{},
	protocol.StageMessage{}, protocol.StageResult{}, protocol.JoinStatus{}, protocol.FailedItem{},
	clientwire.DeregisterRequest{}, clientwire.InFlightReport{}, clientwire.InFlightRequest{}, protocol.Empty{}, protocol.Error{}, clientwire.CompletedDelivery{}, clientwire.FunctionSpec{},
	clientwire.RegisterRequest{}, clientwire.Keepalive{}, clientwire.KeepaliveReply{}, protocol.PublishAck{}, clientwire.RefusedSubscription{},
	clientwire.ShardInfo{}, clientwire.RegisterReply{}, clientwire.RegisteredSubscription{}, clientwire.SubscriptionSpec{},
	clientwire.DeclaredFunction{}, clientwire.ServedFunction{}, wire.EnqueueRequest{}, wire.EnqueueReply{}, protocol.DefineRequest{}, protocol.DefineReply{}, wire.QueueDefinition{},
}

func read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// asyncAPI returns the parsed asyncapi.yaml.
func asyncAPI(t *testing.T) map[string]any {
	t.Helper()
	var document map[string]any
	if err := yaml.Unmarshal([]byte(read(t, docs+"asyncapi.yaml")), &document); err != nil {
		t.Fatal(err)
	}
	return document
}

func object(t *testing.T, document map[string]any, path ...string) map[string]any {
	t.Helper()
	for i, key := range path {
		next, ok := document[key].(map[string]any)
		if !ok {
			t.Fatalf("asyncapi.yaml has no %s", strings.Join(path[:i+1], "."))
		}
		document = next
	}
	return document
}

// constants returns the string constants of pkg/protocol whose names start with prefix.
func constants(t *testing.T, prefix string) map[string]string {
	t.Helper()
	text := map[string]string{}
	for _, path := range slices.Repeat(sourceFiles(t), 2) { // a constant can use one from a later file
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		ast.Inspect(file, func(n ast.Node) bool {
			spec, ok := n.(*ast.ValueSpec)
			for i := 0; ok && i < len(spec.Values); i++ {
				if value, isText := stringValue(spec.Values[i], text); isText {
					text[spec.Names[i].Name] = value
				}
			}
			return true
		})
	}
	named := map[string]string{}
	for name, value := range text {
		if strings.HasPrefix(name, prefix) {
			named[name] = value
		}
	}
	if len(named) < 5 {
		t.Fatalf("found only %v of %s…", named, prefix)
	}
	return named
}

// stringValue evaluates a concatenation of string literals and known constants.
func stringValue(e ast.Expr, known map[string]string) (string, bool) {
	switch e := e.(type) {
	case *ast.BasicLit:
		s, err := strconv.Unquote(e.Value)
		return s, err == nil && e.Kind == token.STRING
	case *ast.Ident:
		s, ok := known[e.Name]
		return s, ok
	case *ast.SelectorExpr:
		return stringValue(e.Sel, known)
	case *ast.BinaryExpr:
		left, ok1 := stringValue(e.X, known)
		right, ok2 := stringValue(e.Y, known)
		return left + right, ok1 && ok2
	default:
		return "", false
	}
}

// Every public subject must be in protocol.md, and the AsyncAPI channels must match the client
// subjects exactly.
func TestDocs_MatchSubjects(t *testing.T) {
	known := constants(t, "Subject")
	page := specification(t)
	for name, subject := range known {
		if !internalSubjects[name] && !mentionsSubject(page, subject) {
			t.Errorf("protocol.md does not mention %s (%s): document it or add it to internalSubjects", subject, name)
		}
	}
	program := []string{
		"SubjectShard", "SubjectShardInfo",
		"SubjectPublishQueue", "SubjectPublishTopic", "SubjectPublishJob", "SubjectDefine", "SubjectFunction", "SubjectDeliver", "SubjectOutcome", "SubjectKeepalive", "SubjectWorker", "SubjectRegister", "SubjectDeregister",
		"SubjectRevalidate", "SubjectExecutionStatus", "SubjectExecutionClose", "SubjectExecutionCancel",
		"SubjectMessageStatus", "SubjectMessageCancel", "SubjectExecutionStart", "SubjectExecutionSkip", "SubjectExecutionResults",
		"SubjectExecutionSignal",
	}
	used := map[string]bool{}
	for _, channel := range object(t, asyncAPI(t), "channels") {
		address := channel.(map[string]any)["address"].(string)
		fixed, _, _ := strings.Cut(address, "{")
		i := slices.IndexFunc(program, func(name string) bool { return known[name] == fixed })
		if i < 0 {
			t.Errorf("asyncapi.yaml has channel %s, but pkg/protocol has no client subject %s", address, fixed)
			continue
		}
		used[program[i]] = true
	}
	for _, name := range program {
		if !used[name] {
			t.Errorf("asyncapi.yaml has no channel for %s, %s", known[name], name)
		}
	}
}

// mentionsSubject reports whether page contains the subject, or its prefix followed by "…".
func mentionsSubject(page, subject string) bool {
	family := subject[:strings.LastIndexByte(strings.TrimSuffix(subject, "."), '.')+1]
	return strings.Contains(page, "`"+subject) || strings.Contains(page, "`"+family+"…`")
}

func TestDocs_MatchHeaders(t *testing.T) {
	page := specification(t)
	schemas := object(t, asyncAPI(t), "components", "schemas")
	listed := map[string]bool{}
	for name := range schemas {
		if strings.HasSuffix(name, "Headers") {
			for header := range object(t, schemas, name, "properties") {
				listed[header] = true
			}
		}
	}
	for name, header := range constants(t, "Header") {
		if !strings.Contains(page, "`"+header) {
			t.Errorf("protocol.md does not name the header %s, %s", header, name)
		}
		if !listed[header] {
			t.Errorf("no …Headers schema of asyncapi.yaml has %s, %s", header, name)
		}
		delete(listed, header)
	}
	for header := range listed {
		t.Errorf("asyncapi.yaml has header %s, which pkg/protocol lacks", header)
	}
}

func TestDocs_MatchCodesAndOutcomes(t *testing.T) {
	schemas := object(t, asyncAPI(t), "components", "schemas")
	var codes []string
	for _, code := range object(t, schemas, "Code")["examples"].([]any) {
		codes = append(codes, code.(string))
	}
	var want []string
	for _, code := range protocol.Codes() {
		want = append(want, string(code))
	}
	if !slices.Equal(codes, want) {
		t.Errorf("asyncapi.yaml has the codes %v, want %v", codes, want)
	}
	page := specification(t)
	outcomes := object(t, schemas, "Outcome")["examples"].([]any)
	for _, outcome := range []protocol.Outcome{
		protocol.Acknowledged, protocol.Failed, protocol.Rejected, protocol.Cancelled, protocol.Pending, protocol.Delivered, protocol.Expired,
		protocol.Declined, protocol.Timeout, protocol.SignalHold, protocol.SignalReady, protocol.SignalOverdue,
	} {
		if !slices.Contains(outcomes, any(string(outcome))) || !strings.Contains(page, "`"+string(outcome)+"`") {
			t.Errorf("the outcome %s is not in both documents", outcome)
		}
	}
}

// Each wire type must have a schema with exactly its fields, and its golden examples must be valid
// against that schema.
func TestDocs_MatchSchemas(t *testing.T) {
	document := asyncAPI(t)
	compiler := jsonschema.NewCompiler()
	compiler.DefaultDraft(jsonschema.Draft7) // the draft that AsyncAPI uses
	if err := compiler.AddResource("asyncapi.json", toJSONValue(t, document)); err != nil {
		t.Fatal(err)
	}
	fixtures := wiretest.Load(t)
	for _, example := range wireTypes {
		name := reflect.TypeOf(example).Name()
		t.Run(name, func(t *testing.T) {
			schema := object(t, document, "components", "schemas", name)
			properties, _ := schema["properties"].(map[string]any)
			got := make([]string, 0, len(properties))
			for field := range properties {
				got = append(got, field)
			}
			slices.Sort(got)
			want := fieldsOf(reflect.TypeOf(example))
			if name == "QueueDefinition" {
				want = slices.DeleteFunc(want, func(field string) bool {
					return slices.ContainsFunc(protocol.OptionDefinitions(), func(d protocol.OptionDefinition) bool {
						return d.Name == field && !d.AppliesTo(protocol.QueueKindNamed)
					})
				})
				for i, field := range want {
					want[i] = cmp.Or(wire.ConfigNames[field], field)
				}
				slices.Sort(want)
			}
			if !slices.Equal(got, want) {
				t.Errorf("asyncapi.yaml has fields %v for %s, want %v: update docs/reference/asyncapi.yaml and docs/reference/protocol.md", got, name, want)
			}
			compiled, err := compiler.Compile("asyncapi.json#/components/schemas/" + name)
			if err != nil {
				t.Fatal(err)
			}
			validateFixtures(t, compiled, fixtures["v1/"+fixtureName(example)])
		})
	}
}

// toJSONValue converts value to the generic JSON representation that the validator requires.
func toJSONValue(t *testing.T, value any) any {
	t.Helper()
	text, err := json.Marshal(value)
	if err != nil {
		t.Fatal(err)
	}
	document, err := jsonschema.UnmarshalJSON(bytes.NewReader(text))
	if err != nil {
		t.Fatal(err)
	}
	return document
}

func fieldsOf(document reflect.Type) []string {
	names := []string{}
	for _, field := range reflect.VisibleFields(document) {
		if field.Anonymous {
			continue
		}
		name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		names = append(names, name)
	}
	slices.Sort(names)
	return names
}

func validateFixtures(t *testing.T, schema *jsonschema.Schema, fixtures []wiretest.Fixture) {
	t.Helper()
	if len(fixtures) == 0 {
		t.Fatal("the type has no fixture")
	}
	for _, f := range fixtures {
		if f.Variant == "empty" {
			continue
		}
		if err := schema.Validate(toJSONValue(t, f.Document)); err != nil {
			t.Errorf("%s: %s: %v", f.Release, f.Document, err)
		}
	}
}

// Every JSON example in protocol.md must decode into a wire type without unknown fields.
func TestDocs_JSONExamplesDecode(t *testing.T) {
	blocks := regexp.MustCompile("(?s)```json\n(.*?)```").FindAllStringSubmatch(specification(t), -1)
	if len(blocks) < 5 {
		t.Fatalf("found only %d examples", len(blocks))
	}
	for _, block := range blocks {
		understood := slices.ContainsFunc(append(slices.Clone(wireTypes), errorBody{}), func(document any) bool {
			d := json.NewDecoder(strings.NewReader(block[1]))
			d.DisallowUnknownFields()
			return d.Decode(reflect.New(reflect.TypeOf(document)).Interface()) == nil
		})
		if !understood {
			t.Errorf("example does not match any wire type:\n%s", block[1])
		}
	}
}

type errorBody struct {
	protocol.Error

	JetStream struct {
		Code        int    `json:"code"`
		Description string `json:"description"`
	} `json:"error"`
}

// sourceFiles returns the Go files that define the protocol, with each package after those that it imports.
func sourceFiles(t *testing.T) (all []string) {
	t.Helper()
	for _, dir := range []string{"pkg/protocol", "pkg/x/clientwire", "internal/wire"} {
		files, err := filepath.Glob(repo.Path(dir + "/*.go"))
		if err != nil || len(files) == 0 {
			t.Fatalf("%s: got %v and %v, want Go files", dir, files, err)
		}
		all = append(all, files...)
	}
	return all
}
