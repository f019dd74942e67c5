package cli_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/waybill-mq/waybill/cmd/waybill/internal/cli"
	"github.com/waybill-mq/waybill/cmd/waybill/up"
	"github.com/waybill-mq/waybill/pkg/client"
)

// pollTimeout limits how long a script waits for a condition.
const pollTimeout = 3 * time.Minute

func TestMain(m *testing.M) {
	testscript.Main(m, map[string]func(){
		"waybill": func() { os.Exit(cli.Main("v1.2.3")) },
	})
}

// TestCLI_Scripts runs each testdata/*.txtar script, except the excludedScripts, against its own mesh.
func TestCLI_Scripts(t *testing.T) {
	t.Parallel()
	files, err := filepath.Glob("testdata/*.txtar")
	if err != nil {
		t.Fatal(err)
	}
	files = slices.DeleteFunc(files, func(file string) bool {
		return slices.Contains(excludedScripts, strings.TrimSuffix(filepath.Base(file), ".txtar"))
	})
	testscript.Run(t, testscript.Params{
		Files: files,
		Setup: startMesh,
		Cmds: map[string]func(ts *testscript.TestScript, neg bool, args []string){
			"until": until, "gone": gone, "get": get, "json": isJSON, "serve": serve, "setenv": setenv,
		},
		RequireUniqueNames: true,
	})
}

func startMesh(env *testscript.Env) error {
	m, err := up.Start(context.Background(), up.Options{Data: env.WorkDir + "/mesh", Listen: "127.0.0.1:0", HTTP: "127.0.0.1:0"})
	if err != nil {
		return err
	}
	env.Defer(func() {
		if err := m.Stop(context.Background()); err != nil {
			panic(err)
		}
	})
	env.Setenv("GORACE", "atexit_sleep_ms=0") // otherwise each command sleeps for a second at exit
	env.Setenv("GOGC", "800")                 // a short command then exits before its first garbage collection
	env.Setenv("WAYBILL_NATS", m.NATS())
	env.Setenv("HTTP", m.HTTP())
	return nil
}

// until implements the script command "until PATTERN COMMAND…", which repeats COMMAND until its
// output matches PATTERN.
func until(ts *testscript.TestScript, _ bool, args []string) {
	if len(args) < 2 {
		ts.Fatalf("usage: until PATTERN COMMAND...")
	}
	pattern := regexp.MustCompile("(?m)" + args[0])
	poll(ts, "its output matches "+args[0], func() bool {
		ts.Check(ts.Exec(args[1], args[2:]...))
		return pattern.MatchString(ts.ReadFile("stdout"))
	})
}

// gone implements the script command "gone FILE", which waits until the process whose id is in FILE
// has exited.
func gone(ts *testscript.TestScript, _ bool, args []string) {
	pid, err := strconv.Atoi(strings.TrimSpace(ts.ReadFile(args[0])))
	ts.Check(err)
	poll(ts, "the process has exited", func() bool {
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
		return errors.Is(syscall.Kill(pid, 0), syscall.ESRCH) || err == nil && strings.Contains(string(status), "State:\tZ")
	})
}

// get implements the script command "get FILE PATH", which writes the HTTP response for PATH to
// stdout. FILE holds the output of waybill up, which contains the HTTP address.
func get(ts *testscript.TestScript, _ bool, args []string) {
	address := regexp.MustCompile(`HTTP (http://[0-9.:]+)`).FindStringSubmatch(ts.ReadFile(args[0]))[1]
	answer, err := http.Get(address + args[1])
	ts.Check(err)
	defer answer.Body.Close()
	body, err := io.ReadAll(answer.Body)
	ts.Check(err)
	fmt.Fprintf(ts.Stdout(), "%d %s", answer.StatusCode, body)
}

// setenv implements the script command "setenv NAME", which sets a variable to the last stdout.
func setenv(ts *testscript.TestScript, _ bool, args []string) {
	ts.Setenv(args[0], strings.TrimSpace(ts.ReadFile("stdout")))
}

// isJSON implements the command "json N", which checks that the last stdout is N JSON values and nothing else.
func isJSON(ts *testscript.TestScript, _ bool, args []string) {
	want, err := strconv.Atoi(strings.Join(args, " "))
	ts.Check(err)
	d := json.NewDecoder(strings.NewReader(ts.ReadFile("stdout")))
	for range want {
		var value any
		ts.Check(d.Decode(&value))
	}
	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		ts.Fatalf("more than %d JSON values", want)
	}
}

// serve implements the script command "serve FUNCTION…", which registers functions that echo
// their input.
func serve(ts *testscript.TestScript, _ bool, args []string) {
	c, err := client.Connect(context.Background(), ts.Getenv("WAYBILL_NATS"))
	ts.Check(err)
	ts.Defer(func() { ts.Check(c.Close(context.Background())) })
	for _, function := range args {
		_, err := c.Handle(context.Background(), "default", function, func(_ context.Context, input []byte) ([]byte, error) { return input, nil })
		ts.Check(err)
	}
}

func poll(ts *testscript.TestScript, what string, there func() bool) {
	deadline := time.NewTimer(pollTimeout)
	defer deadline.Stop()
	for began := time.Now(); !there(); began = time.Now() {
		// A check may start a process. Pausing for as long as it took leaves CPU time for the mesh.
		select {
		case <-time.After(min(max(time.Since(began), 20*time.Millisecond), 500*time.Millisecond)):
		case <-deadline.C:
			ts.Fatalf("timed out waiting until %s", what)
		}
	}
}
