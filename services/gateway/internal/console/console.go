// Package console holds the web console: its static files and the cookie of its login sessions. The
// console is a set of ES modules that call the HTTP API, so it has no access of its own.
package console

import (
	"bytes"
	"crypto/sha256"
	"embed"
	"fmt"
	"net/http"
	"net/url"
	"path"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Prefix is the path prefix of everything that the console serves, except for its page at "/".
const Prefix = "/console/"

// contentSecurityPolicy permits only the gateway's own files. The Trusted Types directives make the
// browser refuse every API that parses a string as HTML or script, such as innerHTML.
const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"

//go:embed assets
var assets embed.FS

// contentTypes is used instead of package mime, whose results depend on files of the host.
var contentTypes = map[string]string{
	".html": "text/html; charset=utf-8",
	".css":  "text/css; charset=utf-8",
	".js":   "text/javascript; charset=utf-8",
	".svg":  "image/svg+xml",
}

// Handler serves the console's page at "/" and its other files under Prefix. It passes requests for
// unknown files to notFound. The files contain no data of the mesh and need no authentication.
func Handler(notFound http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		name := strings.TrimPrefix(r.URL.Path, Prefix)
		if r.URL.Path == "/" {
			name = "index.html"
		}
		content, err := assets.ReadFile("assets/" + name)
		if err != nil {
			notFound.ServeHTTP(w, r)
			return
		}
		h := w.Header()
		h.Set("Content-Type", contentTypes[path.Ext(name)])
		h.Set("Content-Security-Policy", contentSecurityPolicy)
		h.Set("Cross-Origin-Opener-Policy", "same-origin")
		h.Set("Cross-Origin-Resource-Policy", "same-origin")
		h.Set("Referrer-Policy", "no-referrer")
		h.Set("Cache-Control", "no-cache") // revalidate, so that an upgrade takes effect at the next page load
		h.Set("ETag", fmt.Sprintf(`"%x"`, sha256.Sum256(content)))
		http.ServeContent(w, r, name, time.Time{}, bytes.NewReader(content))
	})
}

// CheckTraceURL returns INVALID_ARGS unless template is empty, or is an HTTP or HTTPS URL without
// credentials that contains the placeholder {trace_id}.
func CheckTraceURL(template string) error {
	if template == "" {
		return nil
	}
	u, err := url.Parse(template)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" || u.User != nil || !strings.Contains(template, "{trace_id}") {
		return protocol.Errorf(protocol.CodeInvalidArgs,
			"invalid trace URL: use an http or https URL with {trace_id} and without credentials, such as https://jaeger.example.com/trace/{trace_id}")
	}
	return nil
}
