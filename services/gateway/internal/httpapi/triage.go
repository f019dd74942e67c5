package httpapi

import (
	"cmp"
	"context"
	"net/http"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
)

// exportMediaType is the media type of JSON Lines.
const exportMediaType = "application/x-ndjson"

type causesInput struct {
	SelectorQuery

	Limit int `query:"limit" minimum:"1" maximum:"200" default:"50" doc:"Maximum number of causes."`
}

type searchInput struct {
	SelectorQuery

	After string `query:"after" doc:"The next field of the previous page."`
	Limit int    `query:"limit" minimum:"1" maximum:"1000" default:"50" doc:"Maximum number of results."`
}

func (s *queueAPI) registerTriage(api huma.API, tags []string) {
	addOperation(api, viewer, huma.Operation{
		OperationID: "list-dead-letter-causes", Metadata: perApplication(), Method: http.MethodGet, Path: "/dead-letters/causes", Tags: tags,
		Summary: "Group dead letters by cause, most frequent first",
	}, s.listCauses)
	addOperation(api, viewer, huma.Operation{
		OperationID: "search-dead-letters", Metadata: perApplication(), Method: http.MethodGet, Path: "/dead-letters/search", Tags: tags,
		Summary:     "Search dead letters, oldest first, without payloads and headers",
		Description: "A page may be short or empty although more dead letters match. The search is complete when next is absent.",
	}, s.searchDeadLetters)
	addOperation(api, viewer, huma.Operation{
		OperationID: "export-dead-letters", Metadata: perApplication(), Method: http.MethodGet, Path: "/dead-letters/export", Tags: tags,
		Summary:     "Export dead letters with their payloads and headers",
		Description: "If the export fails after it has begun, the gateway aborts the connection, so that the client reports an incomplete response.",
		Responses: map[string]*huma.Response{"200": {
			Description: "JSON Lines with one DeadLetter per line.",
			Content:     map[string]*huma.MediaType{exportMediaType: {}},
		}},
	}, s.exportDeadLetters)
}

func (s *queueAPI) listCauses(ctx context.Context, in *causesInput) (*response[wire.DLQCausesReply], error) {
	selector, err := in.selector()
	if err != nil {
		return nil, err
	}
	return respond(admin.DeadLetterCauses(ctx, s.nc, wire.DLQCausesRequest{Selector: selector, Limit: in.Limit}))
}

func (s *queueAPI) searchDeadLetters(ctx context.Context, in *searchInput) (*response[wire.DLQSearchPage], error) {
	selector, err := in.selector()
	if err != nil {
		return nil, err
	}
	return respond(admin.SearchDeadLetters(ctx, s.nc, wire.DLQSearchRequest{Selector: selector, After: in.After, Limit: in.Limit}))
}

// exportDeadLetters streams an export. Only each page has a time limit, not the whole operation.
func (s *queueAPI) exportDeadLetters(_ context.Context, in *SelectorQuery) (*huma.StreamResponse, error) {
	selector, err := in.selector()
	if err != nil {
		return nil, err
	}
	return &huma.StreamResponse{Body: func(ctx huma.Context) {
		_, w := humago.Unwrap(ctx)
		stream := &exportStream{w: w}
		_, err := admin.ExportDeadLetters(ctx.Context(), s.nc, selector, stream)
		switch {
		case err == nil:
			stream.begin()
		case stream.begun:
			panic(http.ErrAbortHandler) // the only way to report an error after the status
		default:
			WriteError(w, cmp.Or(revocationOf(ctx.Context()), err))
		}
	}}, nil
}

// exportStream writes the pages of an export. It sends the status with the first line, so that an
// earlier error can still become a Problem.
type exportStream struct {
	w     http.ResponseWriter
	begun bool
}

func (s *exportStream) Write(page []byte) (int, error) {
	// A writer that does not support deadlines has none to extend.
	_ = http.NewResponseController(s.w).SetWriteDeadline(time.Now().Add(writeTimeout))
	if len(page) == 0 {
		return 0, nil
	}
	s.begin()
	return s.w.Write(page)
}

func (s *exportStream) begin() {
	if s.begun {
		return
	}
	s.begun = true
	s.w.Header().Set("Content-Type", exportMediaType)
	s.w.Header().Set("Content-Disposition", `attachment; filename="dead-letters.jsonl"`)
	s.w.WriteHeader(http.StatusOK)
}
