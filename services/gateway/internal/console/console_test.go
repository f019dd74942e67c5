package console

import (
	"io/fs"
	"net/http"
	"net/http/httptest"
	"path"
	"regexp"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

func get(t *testing.T, target, etag string) *httptest.ResponseRecorder {
	t.Helper()
	r := httptest.NewRequestWithContext(t.Context(), http.MethodGet, target, http.NoBody)
	r.Header.Set("If-None-Match", etag)
	w := httptest.NewRecorder()
	Handler(http.NotFoundHandler()).ServeHTTP(w, r)
	return w
}

// eachAsset calls check with the URL path and the response of every embedded file.
func eachAsset(t *testing.T, check func(target string, w *httptest.ResponseRecorder)) {
	t.Helper()
	err := fs.WalkDir(assets, "assets", func(name string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			target := Prefix + strings.TrimPrefix(name, "assets/")
			check(target, get(t, target, ""))
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestHandler_ServesEveryFileWithStrictHeaders(t *testing.T) {
	eachAsset(t, func(target string, w *httptest.ResponseRecorder) {
		h := w.Header()
		if w.Code != http.StatusOK || h.Get("Content-Type") == "" || h.Get("Referrer-Policy") != "no-referrer" {
			t.Errorf("%s: got %d %v, want 200 with a content type and no referrer", target, w.Code, h)
		}
		policy := h.Get("Content-Security-Policy")
		if !strings.HasPrefix(policy, "default-src 'none';") || regexp.MustCompile(`unsafe|[*:]`).MatchString(policy) {
			t.Errorf("%s: got policy %q, want one that permits only the gateway's files", target, policy)
		}
		if got := get(t, target, h.Get("ETag")).Code; got != http.StatusNotModified {
			t.Errorf("%s with its ETag: got %d, want 304", target, got)
		}
	})
	if w := get(t, "/", ""); !strings.Contains(w.Body.String(), "<title>Waybill</title>") {
		t.Errorf("/: got %d %s, want the console's page", w.Code, w.Body)
	}
	for _, target := range []string{Prefix, Prefix + "lib", Prefix + "missing.js", Prefix + "%2e%2e/console.go"} {
		if got := get(t, target, "").Code; got != http.StatusNotFound {
			t.Errorf("%s: got %d, want 404", target, got)
		}
	}
}

// There is no build step, so a wrong import would otherwise be found only by a browser.
func TestModules_ImportOnlyEmbeddedExports(t *testing.T) {
	imports := regexp.MustCompile(`(?m)^import \{ (.*) \} from '(.*)';$`)
	eachAsset(t, func(target string, w *httptest.ResponseRecorder) {
		for _, match := range imports.FindAllStringSubmatch(w.Body.String(), -1) {
			module := get(t, path.Join(path.Dir(target), match[2]), "").Body.String()
			for name := range strings.SplitSeq(match[1], ", ") {
				if !regexp.MustCompile(`export (async function|function|const|let|class) ` + name + `\b`).MatchString(module) {
					t.Errorf("%s imports %s, which %s does not export", target, name, match[2])
				}
			}
		}
	})
}

func TestCheckTraceURL_AcceptsOnlyWebTemplates(t *testing.T) {
	for _, template := range []string{"", "http://localhost:16686/trace/{trace_id}", `https://grafana.example/explore?left={"query":"{trace_id}"}&span={span_id}`} {
		if err := CheckTraceURL(template); err != nil {
			t.Errorf("%q: got %v, want nil", template, err)
		}
	}
	for _, template := range []string{"javascript:alert('{trace_id}')", "/trace/{trace_id}", "https://jaeger.example/trace/", "https://u:secret@jaeger.example/{trace_id}"} {
		if err := CheckTraceURL(template); protocol.CodeOf(err) != protocol.CodeInvalidArgs {
			t.Errorf("%q: got %v, want INVALID_ARGS", template, err)
		}
	}
}
