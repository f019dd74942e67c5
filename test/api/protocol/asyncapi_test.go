//go:build integration

package protocol_test

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/waybill-mq/waybill/test/harness"
)

// check is a script that prints one line per problem found by the official AsyncAPI parser.
const check = `
import { Parser, fromFile } from '@asyncapi/parser';
const { document, diagnostics } = await fromFile(new Parser(), process.argv[2]).parse();
for (const d of diagnostics) if (d.severity < 2) console.log(d.code, d.path.join('.'), d.message);
if (!document) console.log('failed to parse the document');
`

func TestAsyncAPI_IsValid(t *testing.T) {
	modules := harness.NodeModules(t, "@asyncapi/parser@3.6.6")
	script := filepath.Join(modules, "check.mjs")
	if err := os.WriteFile(script, []byte(check), 0o600); err != nil {
		t.Fatal(err)
	}
	path, err := filepath.Abs(docs + "asyncapi.yaml")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), harness.Timeout)
	defer cancel()
	out, err := exec.CommandContext(ctx, "node", script, path).CombinedOutput()
	if err != nil || len(out) > 0 {
		t.Errorf("%v:\n%s", err, out)
	}
}
