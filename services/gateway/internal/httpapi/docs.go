package httpapi

import (
	"io"
	"net/http"

	"github.com/swaggest/swgui"
	"github.com/swaggest/swgui/v5emb"
)

// docsPolicy is the content security policy of /docs/. The page shares the console's origin, so a script
// that was injected there could act as the logged-in user. Swagger UI embeds its icons as data URLs.
const docsPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'"

// docsPage replaces the page of package swgui, which has inline scripts and styles.
const docsPage = `<!DOCTYPE html>
<html lang="en">
<head>
<meta charset="utf-8">
<title>Waybill HTTP API</title>
<link rel="stylesheet" href="swagger-ui.css">
<link rel="icon" href="favicon-32x32.png">
</head>
<body>
<div id="swagger-ui"></div>
<script src="swagger-ui-bundle.js"></script>
<script src="start.js"></script>
</body>
</html>
`

const docsScript = `SwaggerUIBundle({
  url: new URL("../openapi.json", location.href).href,
  dom_id: "#swagger-ui",
  deepLinking: true,
  showExtensions: true,
  showCommonExtensions: true,
  defaultModelsExpandDepth: -1,
  validatorUrl: null,
});
`

// addDocs serves Swagger UI. All of its URLs are relative, because a reverse proxy may add a path prefix.
func addDocs(mux *http.ServeMux) {
	for pattern, handler := range map[string]http.Handler{
		"GET /docs/{$}":      staticText("text/html", docsPage),
		"GET /docs/start.js": staticText("text/javascript", docsScript),
		"GET /docs/":         v5emb.NewHandlerWithConfig(swgui.Config{BasePath: "/docs/"}),
	} {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Security-Policy", docsPolicy)
			handler.ServeHTTP(w, r)
		})
	}
	mux.HandleFunc("GET /docs", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Location", "docs/") // http.Redirect would make it absolute
		w.WriteHeader(http.StatusTemporaryRedirect)
	})
}

// staticText returns a handler that responds with text.
func staticText(mediaType, text string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", mediaType+"; charset=utf-8")
		_, _ = io.WriteString(w, text) // fails only if the client has disconnected
	}
}
