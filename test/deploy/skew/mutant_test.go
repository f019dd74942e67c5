//go:build integration

package skew_test

import (
	"os"
	"os/exec"
	"regexp"
	"testing"

	"github.com/waybill-mq/waybill/test/harness"
)

// mutantVariable names the mutant that the scenarios test in place of the working tree.
const mutantVariable = "WAYBILL_SKEW_MUTANT"

// mutant is a change that works in a mesh of its own version but breaks compatibility.
type mutant struct {
	edits     []harness.Edit
	scenarios []string // the tests that must fail
	symptom   string   // a regular expression for the output of each of them
}

const (
	servicesScenario = "TestServices_WorkInEveryMix"
	clusterScenario  = "TestCluster_UpgradesAndRollsBack"
)

var mutants = map[string]mutant{
	// The router sends this field to the retry service. The cluster scenario does not detect the change:
	// each node runs both services, so every router also reaches a retry instance of its own version.
	"renamed-field": {
		edits: []harness.Edit{{
			File: "internal/wire/retry.go", Pattern: `(?s)(type DecideItem struct \{.*?json:")attempt"`, With: `${1}attempt_number"`,
		}},
		scenarios: []string{servicesScenario},
		symptom:   `no progress for|violations`,
	},
	// Each new owner of a shard writes the record, whatever the mesh's format level.
	"early-record-kind": {
		edits: []harness.Edit{
			{File: "internal/storage/ledger/recovery.go", Pattern: `records := \[\]record\{\{kind: kindEpoch.*\n`, With: "${0}records = append(records, record{kind: 99})\n"},
			{File: "internal/storage/ledger/ledger.go", Pattern: `var kinds = .*\n`, With: "${0}99: {known: true},\n"},
		},
		scenarios: []string{servicesScenario, clusterScenario},
		symptom:   `unknown record kind 99`,
	},
}

// buildUnderTest returns the new side of the scenarios: the working tree, or a mutant of it.
func buildUnderTest(t *testing.T) *harness.Build {
	t.Helper()
	name := os.Getenv(mutantVariable)
	if name == "" {
		return harness.Current
	}
	if mutants[name].edits == nil {
		t.Fatalf("%s: no mutant is named %q", mutantVariable, name)
	}
	return harness.Patched(t, name, mutants[name].edits...)
}

// Only soak-builtin compiles the patched builds. This test finds an outdated patch sooner.
func TestPatches_StillApply(t *testing.T) {
	for name, m := range mutants {
		harness.Patched(t, name, m.edits...)
	}
	harness.Patched(t, "next-level", nextLevel...)
}

// The mutants run one at a time. Two cores cannot serve four meshes, and a starved mesh fails for the wrong reason.
func TestSoakMutants_FailScenarios(t *testing.T) {
	for name, m := range mutants {
		t.Run(name, func(t *testing.T) {
			t.Run("works alone", func(t *testing.T) { checkAlone(t, harness.Patched(t, name, m.edits...)) })
			for _, scenario := range m.scenarios {
				t.Run(scenario, func(t *testing.T) {
					t.Parallel()
					cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+scenario+"$")
					cmd.Env = append(os.Environ(), mutantVariable+"="+name)
					output, err := cmd.CombinedOutput()
					symptom := regexp.MustCompile(`.{0,200}(` + m.symptom + `).{0,200}`).Find(output)
					if err == nil || symptom == nil {
						t.Fatalf("got error %v, want a failure that matches %q:\n%s", err, m.symptom, output)
					}
					t.Logf("failed as required: %s", symptom)
				})
			}
		})
	}
}

// checkAlone checks that b works when it creates a mesh and reopens it, so that only the mix of versions
// can make a scenario fail.
func checkAlone(t *testing.T, b *harness.Build) {
	t.Helper()
	m := b.StartSeparate(t, t.TempDir(), map[string]int{"router": 2, "retry": 2, "dlq": 2})
	workload := harness.StartMixedWorkload(t, m.Mesh, rate, b)
	workload.Exercise()
	for _, name := range []string{"router-1", "retry-1", "dlq-1"} {
		m.Instance(name).End()
	}
	m.AwaitReady()
	workload.Exercise()
	workload.Finish()
}
