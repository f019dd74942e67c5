// Package seaweed runs SeaweedFS as an S3-compatible blob store for tests.
package seaweed

import (
	"bytes"
	"io"
	"net/http"
	"os/exec"
	"strconv"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/testkit/porttest"
	"github.com/waybill-mq/waybill/test/harness"
)

// Bucket exists in every Server.
const Bucket = "blobs"

var credentials = []string{"AWS_ACCESS_KEY_ID=waybill", "AWS_SECRET_ACCESS_KEY=S3cret-of-seaweed"}

// Server is a SeaweedFS server on loopback ports. It requires signed requests.
type Server struct {
	// Proxy carries the S3 requests of the programs that use Env. Partition it to cause an outage.
	Proxy *harness.Proxy

	t     testing.TB
	files string // the URL of Bucket in the filer, which needs no credentials
}

// Start starts an empty server, and kills it when the test ends. It installs the program weed unless that is in PATH.
func Start(t testing.TB) *Server {
	t.Helper()
	cmd := exec.Command(harness.CondaProgram(t, "weed", "seaweedfs=4.18"), "server", "-dir=.", "-ip=127.0.0.1", "-s3",
		"-s3.port.iceberg=0", "-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock",
		"-master.peers=none", "-master.telemetry=false", "-master.volumeSizeLimitMB=64", "-volume.max=32")
	addresses := map[string]string{}
	for _, component := range []string{"master", "volume", "filer", "s3"} {
		port := porttest.Port(t)
		addresses[component] = porttest.Loopback(port)
		cmd.Args = append(cmd.Args, "-"+component+".port="+strconv.Itoa(port), "-"+component+".port.grpc="+strconv.Itoa(porttest.Port(t)))
	}
	cmd.Dir, cmd.Env = t.TempDir(), credentials
	harness.Program(t, "seaweedfs", cmd)

	s := &Server{Proxy: harness.NewProxy(t, addresses["s3"]), t: t, files: "http://" + addresses["filer"] + "/buckets/" + Bucket + "/"}
	harness.AwaitWithin(t, 2*time.Minute, "SeaweedFS to accept writes", func() bool {
		return s.succeeds(http.MethodGet, "http://"+addresses["s3"]+"/status", nil) && s.succeeds(http.MethodPut, s.files+"ready", []byte("ready"))
	})
	return s
}

// Env returns the environment variables with which an S3 library reaches the server.
func (s *Server) Env() []string {
	return append([]string{"AWS_ENDPOINT_URL=http://" + s.Proxy.Address(), "AWS_REGION=us-east-1", "AWS_EC2_METADATA_DISABLED=true"}, credentials...)
}

// Put creates or replaces an object of Bucket.
func (s *Server) Put(key string, data []byte) {
	s.t.Helper()
	if !s.succeeds(http.MethodPut, s.files+key, data) {
		s.t.Fatalf("failed to write the object %s", key)
	}
}

// Has reports whether Bucket has an object.
func (s *Server) Has(key string) bool { return s.succeeds(http.MethodHead, s.files+key, nil) }

func (s *Server) succeeds(method, url string, body []byte) bool {
	request, err := http.NewRequestWithContext(s.t.Context(), method, url, bytes.NewReader(body))
	if err != nil {
		s.t.Fatal(err)
	}
	response, err := (&http.Client{Timeout: 30 * time.Second}).Do(request)
	if err != nil {
		return false
	}
	defer response.Body.Close()
	_, err = io.Copy(io.Discard, response.Body)
	return err == nil && response.StatusCode < http.StatusMultipleChoices
}
