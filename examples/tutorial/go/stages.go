package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/typed"
)

const (
	split typed.Route[[]string] = "split"
	count typed.Route[string]   = "count"
)

func splitFiles(_ context.Context, d *client.Delivery, files []string) error {
	for _, file := range files {
		if err := count.Emit(d, file); err != nil { // stored only if this handler succeeds
			return err
		}
	}
	return os.MkdirAll(d.Execution, 0o750)
}

func countWords(_ context.Context, d *client.Delivery, file string) error {
	text, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	words := strconv.Itoa(len(strings.Fields(string(text))))
	return os.WriteFile(filepath.Join(d.Execution, filepath.Base(file)+".count"), []byte(words), 0o600)
}

func addCounts(_ context.Context, d *client.Delivery) error {
	parts, err := filepath.Glob(filepath.Join(d.Execution, "*.count"))
	if err != nil {
		return err
	}
	total := 0
	for _, part := range parts {
		text, err := os.ReadFile(part)
		if err != nil {
			return err
		}
		words, err := strconv.Atoi(string(text))
		if err != nil {
			return client.Reject(err) // a retry would fail too
		}
		total += words
	}
	return os.WriteFile(filepath.Join(d.Execution, "total"), fmt.Appendf(nil, "%d words\n", total), 0o600)
}
