package httpapi

import (
	"net/http"
	"reflect"
	"slices"
	"strings"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/typed"
	"github.com/waybill-mq/waybill/services/gateway/internal/console"
	"github.com/waybill-mq/waybill/services/gateway/internal/webhook"
)

// refuseIgnoredHeaders returns middleware that refuses a request with a header that is meant to change its effect, but
// that the operation would ignore.
func refuseIgnoredHeaders(api huma.API) func(huma.Context, func(huma.Context)) {
	return func(ctx huma.Context, next func(huma.Context)) {
		r, _ := humago.Unwrap(ctx)
		p := checkContentEncoding(r.Header)
		if p != nil {
			ctx.SetHeader("Accept-Encoding", "identity")
		} else if p = checkControlHeaders(ctx.Operation(), r.Header); p == nil {
			next(ctx)
			return
		}
		_ = huma.WriteErr(api, ctx, p.Status, p.Detail, p) // fails only if the client has disconnected
	}
}

func checkContentEncoding(headers http.Header) *Problem {
	for _, encoding := range headers["Content-Encoding"] {
		if word := typed.Word(encoding); word != "" && word != "identity" {
			p := problemOf(protocol.Errorf(protocol.CodeInvalidArgs, "unsupported Content-Encoding %.64q; the request had no effect: send the body uncompressed "+
				"(to store a compressed payload, send %sContent-Encoding instead, and decompress it in the handler)", encoding, webhook.HeaderPrefix))
			p.Status, p.Title = http.StatusUnsupportedMediaType, http.StatusText(http.StatusUnsupportedMediaType)
			return p
		}
	}
	return nil
}

// checkControlHeaders refuses a Waybill- header or a deduplication id that op does not have. It accepts all headers of
// a webhook's call, which describe its delivery, so that a webhook can publish to a gateway.
func checkControlHeaders(op *huma.Operation, headers http.Header) *Problem {
	for name := range headers {
		isControl := strings.HasPrefix(name, "Waybill-") || name == protocol.HeaderDedup
		if !isControl || name == console.KeyHeader || headers.Get("Waybill-Webhook") != "" {
			continue
		}
		if isParameter := func(p *huma.Param) bool { return p.In == "header" && p.Name == name }; slices.ContainsFunc(op.Parameters, isParameter) {
			continue
		}
		if !strings.HasPrefix(name, webhook.HeaderPrefix) || !isPublication(op) {
			return problemOf(protocol.Errorf(protocol.CodeInvalidArgs, "unknown header %.100q; the request had no effect: %s", name, describeHeaders(op)))
		}
	}
	return nil
}

func isPublication(op *huma.Operation) bool {
	input, _ := op.Metadata[inputMetadata].(reflect.Type)
	_, has := input.FieldByName("Publication")
	return has
}

func describeHeaders(op *huma.Operation) string {
	if !isPublication(op) {
		return "remove it, because this operation takes its options from the query and the body"
	}
	var names []string
	for _, p := range op.Parameters {
		if p.In == "header" {
			names = append(names, p.Name)
		}
	}
	return "use " + strings.Join(names, ", ") + ", or " + webhook.HeaderPrefix + "NAME for a message header"
}
