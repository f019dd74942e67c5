package security_test

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/harness/secured"
)

// listBody returns a JSON object of about size bytes, whose only field is a list of empty objects.
func listBody(field string, size int) []byte {
	return []byte(`{"` + field + `":[{}` + strings.Repeat(",{}", size/3) + `]}`)
}

// jsonSubjects returns a subject for each access rule whose requests are JSON and get a reply. The rules include the
// table of operations.
func jsonSubjects(t *testing.T, service conn) (subjects []string) {
	t.Helper()
	live := liveSubjects(t, service)
	for _, rule := range access.Rules() {
		if isPublish := strings.HasSuffix(rule.Subject, ">"); !isPublish && !strings.HasPrefix(rule.Subject, clientwire.SubjectKeepalive) {
			subjects = append(subjects, strings.ReplaceAll(within(live, rule.Subject)[0], "*", "a"))
		}
	}
	return subjects
}

// gateway sends HTTP requests as one user.
type gateway struct {
	client     *http.Client
	url, token string
}

// send returns the status and the body of a response.
func (g gateway) send(t *testing.T, method, path string, body []byte) (int, []byte, error) {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), method, g.url+path, bytes.NewReader(body))
	if err != nil {
		return 0, nil, err
	}
	request.Header.Set("Authorization", "Bearer "+g.token)
	response, err := g.client.Do(request)
	if err != nil {
		return 0, nil, err
	}
	defer response.Body.Close()
	reply, err := io.ReadAll(response.Body)
	return response.StatusCode, reply, err
}

// route is an HTTP operation with a JSON body.
type route struct{ method, path string }

// jsonRoutes returns every such operation of the OpenAPI document.
func (g gateway) jsonRoutes(t *testing.T) (routes []route) {
	t.Helper()
	var document struct {
		Paths map[string]map[string]struct {
			RequestBody struct {
				Content map[string]struct {
					Schema struct {
						Ref  string `json:"$ref"`
						Type any    `json:"type"`
					} `json:"schema"`
				} `json:"content"`
			} `json:"requestBody"`
		} `json:"paths"`
	}
	_, body, err := g.send(t, http.MethodGet, "/openapi.json", nil)
	check(t, err)
	check(t, json.Unmarshal(body, &document))
	for path, methods := range document.Paths {
		for method, op := range methods {
			if s := op.RequestBody.Content["application/json"].Schema; s.Ref != "" || s.Type == "object" {
				routes = append(routes, route{strings.ToUpper(method), regexp.MustCompile(`\{\w+\}`).ReplaceAllString(path, "a")})
			}
		}
	}
	if len(routes) < 10 {
		t.Fatalf("got the routes %v, want at least 10", routes)
	}
	return routes
}

// wantRefusal fails the test unless reply is a short error with the given code.
func wantRefusal(t *testing.T, what string, reply []byte, code protocol.Code) {
	t.Helper()
	var failure protocol.Error
	if json.Unmarshal(reply, &failure) != nil || failure.Code != code || len(reply) > 64<<10 {
		t.Errorf("%s: got %d bytes, %.200q, want a short error with the code %s", what, len(reply), reply, code)
	}
}

func (c conn) reply(t *testing.T, subject string, body []byte) []byte {
	t.Helper()
	reply, err := c.RequestMsgWithContext(meshtest.Context(t), &nats.Msg{Subject: c.own(subject), Data: body})
	if err != nil {
		t.Errorf("%s: got %v, want a reply", subject, err)
		return nil
	}
	return reply.Data
}

func TestCost_IsCheckedBeforeDecoding(t *testing.T) { //nolint:tparallel // the subtests share one user's budget
	t.Parallel()
	m := secured.Start(t)
	admin, web := connect(t, m, m.Admin), gateway{m.HTTPClient(t), m.HTTP(), m.Admin.Token}
	long, deep := listBody("x", 450<<10), []byte(`{"x":`+strings.Repeat("[", 100)+strings.Repeat("]", 100)+`}`)
	t.Run("EverySubject", func(t *testing.T) {
		for _, subject := range jsonSubjects(t, connect(t, m, m.Service)) {
			wantRefusal(t, subject, admin.reply(t, subject, listBody("x", 32<<10)), protocol.CodePayloadTooLarge)
			wantRefusal(t, subject, admin.reply(t, subject, deep), protocol.CodePayloadTooLarge)
		}
	})
	t.Run("EveryRoute", func(t *testing.T) {
		for _, r := range web.jsonRoutes(t) {
			for _, body := range [][]byte{long, deep} {
				_, reply, err := web.send(t, r.method, r.path, body)
				check(t, err)
				wantRefusal(t, r.method+" "+r.path, reply, protocol.CodePayloadTooLarge)
			}
		}
	})
	t.Run("ErrorsAreShort", func(t *testing.T) {
		for _, body := range [][]byte{listBody("input", 32<<10), []byte(`{"input":[],"` + strings.Repeat("x", 1<<20) + `":0}`)} {
			_, reply, err := web.send(t, http.MethodPost, "/api/v1/executions", body)
			check(t, err)
			wantRefusal(t, "validation", reply, protocol.CodeInvalidArgs)
		}
		body := `{"wait_ms":` + strings.Repeat("9", 1<<20) + `}`
		wantRefusal(t, "number", admin.reply(t, clientwire.SubjectExecutionStatus+"a", []byte(body)), protocol.CodeInvalidArgs)
	})
	t.Run("PayloadsHaveAnyStructure", func(t *testing.T) {
		payload := `[` + string(long) + `,` + string(deep) + `]`
		request[protocol.PublishAck](t, admin, clientwire.PublishQueueSubject("a", "r"), json.RawMessage(payload))
		request[any](t, admin, clientwire.FunctionSubject("default", clientwire.FunctionPublish), json.RawMessage(`{"topic":"t","data":`+payload+`}`))
		for _, r := range [][2]string{
			{"/api/v1/executions", `{"execution":"b","input":[{"route":"r","data":` + payload + `}]}`},
			{"/api/v1/executions/b/signal", `{"name":"s","value":` + string(deep) + `}`},
		} {
			if status, reply, err := web.send(t, http.MethodPost, r[0], []byte(r[1])); status != http.StatusOK {
				t.Errorf("%s: got %d %s and the error %v, want 200", r[0], status, reply, err)
			}
		}
	})
}
