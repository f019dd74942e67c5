package spec_test

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/registry/internal/spec"
)

func TestBackoff_IsValidated(t *testing.T) {
	t.Parallel()
	const work, observe = `"execution":"e","route":"r",`, `"kind":"observe","topic":"t",`
	for fields, want := range map[string]protocol.Code{
		work + `"backoff_ms":5`:                             "",
		observe + `"queue_config":{"backoffType":"fixed"}`:  "",
		observe + `"queue_config":{"backoffJitter":"full"}`: "",
		observe + `"queue_config":{"backoff_max_ms":5}`:     "",
		work + `"backoff_type":"fixed"`:                     "",
		work + `"backoff_type":"wild"`:                      protocol.CodeInvalidArgs,
		work + `"backoff_jitter":"wild"`:                    protocol.CodeInvalidArgs,
		work + `"backoff_max_ms":-1`:                        protocol.CodeInvalidArgs,
		work + `"backoff_ms":5,"backoff_max_ms":4`:          protocol.CodeInvalidArgs,
		`"kind":"listen","topic":"t","backoff_max_ms":5`:    protocol.CodeInvalidArgs,
	} {
		var request clientwire.RegisterRequest
		if err := json.Unmarshal([]byte(`{"worker_id":"w","subscriptions":[{"ref":"a",`+fields+`}]}`), &request); err != nil {
			t.Fatal(err)
		}
		_, err := spec.BuildWorker(&request, nil, time.Now())
		if protocol.CodeOf(err) != want {
			t.Errorf("%s: got %v, want code %q", fields, err, want)
		}
	}
}
