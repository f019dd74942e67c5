package s3blob_test

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/s3blob"
)

func TestStore_DistinguishesMissingObjectFromOutage(t *testing.T) {
	mux := http.NewServeMux()
	for code, status := range map[string]int{"NoSuchKey": 404, "NoSuchBucket": 404, "AccessDenied": 403} {
		mux.HandleFunc("GET /bucket/a/b/"+code, func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(status)
			fmt.Fprintf(w, "<Error><Code>%s</Code></Error>", code)
		})
	}
	mux.HandleFunc("PUT /bucket/a/b/name", func(_ http.ResponseWriter, r *http.Request) {
		if body, _ := io.ReadAll(r.Body); string(body) != "value" {
			t.Errorf("got the body %q, want value", body)
		}
	})
	server := httptest.NewServer(mux)
	defer server.Close()
	t.Setenv("AWS_ENDPOINT_URL", strings.Replace(server.URL, "127.0.0.1", "localhost", 1)) // an IP address implies path style
	t.Setenv("AWS_ACCESS_KEY_ID", "test")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "test")
	store, err := s3blob.Open(t.Context(), "s3://bucket/a/b/")
	if err == nil {
		err = store.Put(t.Context(), "name", []byte("value"))
	}
	if err != nil {
		t.Fatal(err)
	}
	for code, want := range map[string]bool{"NoSuchKey": true, "NoSuchBucket": false, "AccessDenied": false} {
		if _, err := store.Get(t.Context(), code); err == nil || errors.Is(err, fs.ErrNotExist) != want {
			t.Errorf("%s: got %v, want an error for which fs.ErrNotExist is %v", code, err, want)
		}
	}
}

func TestOpen_RefusesInvalidLocation(t *testing.T) {
	for _, location := range []string{"", "s3://", "bucket/a", "https://bucket/a", "s3://host:9000/bucket"} {
		if _, err := s3blob.Open(t.Context(), location); protocol.CodeOf(err) != protocol.CodeInvalidArgs {
			t.Errorf("%q: got %v, want INVALID_ARGS", location, err)
		}
	}
}
