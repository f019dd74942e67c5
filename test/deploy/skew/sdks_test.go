//go:build integration

package skew_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/test/harness"
	"github.com/waybill-mq/waybill/test/harness/repo"
	"github.com/waybill-mq/waybill/tools/baseline"
)

// sdkScenarios are tests in the baseline's polyglot suite that run their mesh as a child process.
var sdkScenarios = []string{
	"TestPublish_AppliesOptions", "TestPublishMany_KeepsOrder", "TestWorker_ReportsOutcomes", "TestWorker_StopOrKillConsumesNoAttempt",
	"TestObserver_RetriesAndResumesBacklog", "TestFunction_ServesJobsAndCalls", "TestExecution_EmitsClosesAndCancels",
	"TestWaitExecution_CoversEveryStage",
}

// sdkDirs returns the sdk directories of the baseline and of the working tree.
func sdkDirs(t *testing.T) (old, next string) {
	t.Helper()
	exported, err := baseline.Export(t.Context())
	must(t, err)
	return filepath.Join(exported, "sdk"), repo.Path("sdk")
}

// The scenarios and their driver programs are always the baseline's. They therefore use no newer feature,
// and also show that a program written for the old SDKs works with the new ones.
func TestSDKs_WorkWithOtherVersion(t *testing.T) {
	old, next := sdkDirs(t)
	source := filepath.Dir(old)
	check := func(t *testing.T, sdks string, mesh *harness.Build) {
		cmd := exec.CommandContext(t.Context(), "go", "test", "-count=1", "-vet=off", "-v", "-tags=integration,uncached", "./test/api/polyglot",
			"-run=^("+strings.Join(sdkScenarios, "|")+")$/^(python|typescript)$")
		cmd.Dir = source
		cmd.Env = append(cmd.Environ(), "GOWORK="+filepath.Join(source, "go.work"), harness.SDKsVariable+"="+sdks, harness.ProgramVariable+"="+mesh.Binary(t))
		output, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("the baseline's scenarios failed: %v\n%s", err, output)
		}
		for _, scenario := range sdkScenarios {
			for _, language := range []string{"python", "typescript"} {
				if name := scenario + "/" + language; !strings.Contains(string(output), "--- PASS: "+name+" ") {
					t.Errorf("%s did not run: adapt sdkScenarios to the baseline", name)
				}
			}
		}
	}
	t.Run("old SDKs on new mesh", func(t *testing.T) { check(t, old, buildUnderTest(t)) })
	t.Run("new SDKs on old mesh", func(t *testing.T) { check(t, next, harness.Baseline(t)) })
}

func TestSDKs_KeepPublicNames(t *testing.T) {
	old, next := sdkDirs(t)
	for language, samples := range map[string][]string{
		"python":     {"connect(url)", "SyncClient.publish", "Delivery.attempt", "WaybillError.code", "WorkOptions.concurrency", "Code.TIMEOUT", "CancelReason=timeout"},
		"typescript": {"connect", "Client.publish", "Delivery.attempt", "WaybillError.code", "WorkOptions.concurrency", "ExecutionState=succeeded"},
	} {
		t.Run(language, func(t *testing.T) {
			released := publicNames(t, old, language)
			if missing := without(samples, released); len(missing) > 0 {
				t.Fatalf("got the names %q in the baseline, want %q among them", released, missing)
			}
			if removed := without(released, publicNames(t, next, language)); len(removed) > 0 {
				t.Errorf("these names of the baseline are missing; keep the old API and add to it instead:\n%s", strings.Join(removed, "\n"))
			}
		})
	}
}

// publicNames lists the API of an SDK in the directory sdks.
func publicNames(t *testing.T, sdks, language string) []string {
	t.Helper()
	var cmd *exec.Cmd
	if language == "python" {
		t.Setenv(harness.SDKsVariable, sdks)
		cmd = harness.PythonSDK(t, "testdata/public_names.py")
	} else {
		cmd = exec.CommandContext(t.Context(), "node", "testdata/public-names.cjs", filepath.Join(sdks, "typescript", "src", "index.ts"))
		cmd.Env = append(os.Environ(), "NODE_PATH="+filepath.Join(harness.TypeScriptModules(t), "node_modules"))
	}
	cmd.Stderr = t.Output()
	output, err := cmd.Output()
	must(t, err)
	return slices.Compact(slices.Sorted(strings.FieldsSeq(string(output))))
}

func without(names, others []string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return slices.Contains(others, name) })
}
