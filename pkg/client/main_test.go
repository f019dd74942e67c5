package client

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"

	"go.uber.org/goleak"

	"github.com/waybill-mq/waybill/pkg/x/testseed"
)

var meshURL = flag.String("mesh", "", "NATS URL of a disposable mesh for the examples; without it they are only compiled")

func TestMain(m *testing.M) {
	testseed.ConfigureRapid()
	flag.Parse()
	if err := setUpExamples(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	goleak.VerifyTestMain(m)
}

// setUpExamples points the examples at the mesh given by -mesh, or excludes them if there is none.
// This module cannot depend on the services, so the package test/api/examples starts the mesh and runs
// the examples.
func setUpExamples() error {
	if *meshURL != "" {
		return os.Setenv("WAYBILL_NATS", *meshURL)
	}
	return flag.Set("test.skip", strings.TrimSuffix("^Example|"+flag.Lookup("test.skip").Value.String(), "|"))
}
