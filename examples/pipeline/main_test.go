package main

import (
	"context"
	"log"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/cmd/waybill/up"
	"github.com/waybill-mq/waybill/test/harness"
)

const tutorial = "../../docs/tutorial/go-pipeline.md"

func TestTutorial_QuotesProgram(t *testing.T) {
	program := readFile(t, "main.go")
	for _, block := range codeBlocks(t, "go") {
		if !strings.Contains(program, block) {
			t.Errorf("main.go does not contain this block of the tutorial:\n%s", block)
		}
	}
}

func TestTutorial_ShowsProgramOutput(t *testing.T) {
	want := slices.Sorted(strings.Lines(codeBlocks(t, "text")[0]))
	ctx, cancel := context.WithTimeout(t.Context(), harness.Timeout)
	defer cancel()
	mesh, err := up.Start(t.Context(), up.Options{Data: t.TempDir(), Listen: "127.0.0.1:0", HTTP: "127.0.0.1:0"})
	if err != nil {
		t.Fatal(err)
	}
	defer mesh.Stop(context.Background())

	out := new(strings.Builder)
	if err := run(ctx, mesh.NATS(), "squares", log.New(out, "", 0)); err != nil {
		t.Fatal(err)
	}
	if got := slices.Sorted(strings.Lines(out.String())); !slices.Equal(got, want) {
		t.Errorf("output = %q, want %q", got, want)
	}
}

// codeBlocks returns the tutorial's fenced blocks in the given language.
func codeBlocks(t *testing.T, language string) (blocks []string) {
	t.Helper()
	fence := regexp.MustCompile("(?s)```" + language + "\n(.*?)```")
	for _, match := range fence.FindAllStringSubmatch(readFile(t, tutorial), -1) {
		blocks = append(blocks, match[1])
	}
	if len(blocks) == 0 {
		t.Fatalf("the tutorial has no %s block", language)
	}
	return blocks
}

func readFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}
