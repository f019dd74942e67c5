package cli

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

type dlqExportCmd struct {
	dlqSelector

	Output    string `short:"o" help:"Create this file once the export is complete, instead of writing to stdout." placeholder:"FILE"`
	Overwrite bool   `help:"Replace the file if it exists."`
}

// exportResult is the JSON output of an export to a file.
type exportResult struct {
	File  string `json:"file"`
	Count int64  `json:"count"`
}

func (c *dlqExportCmd) Run(a *app) error {
	selector, err := c.resolve(a)
	if err != nil {
		return err
	}
	nc, err := a.connect()
	if err != nil {
		return err
	}
	defer nc.Close()
	var exported int64
	export := func(w io.Writer) (err error) {
		exported, err = admin.ExportDeadLetters(a.ctx, nc, selector, w)
		return cmp.Or(a.denial(), a.withServiceHint(err))
	}
	if c.Output != "" && c.Output != "-" {
		if err := c.createFile(export); err != nil {
			return err
		}
		return a.show(exportResult{c.Output, exported}, func() {
			a.printf("exported %s to %s", plural(exported, "dead letter", "dead letters"), c.Output)
		})
	}
	err = export(a.stdout)
	switch {
	case err == nil:
		a.hintf("exported %s", plural(exported, "dead letter", "dead letters"))
	case exported > 0:
		a.hintf("the export is incomplete: it stopped after %s", plural(exported, "dead letter", "dead letters"))
	}
	return err
}

// createFile calls write with a temporary file, which becomes the output file only if write succeeds.
// Only the owner may read the file, because it contains payloads.
func (c *dlqExportCmd) createFile(write func(io.Writer) error) error {
	if err := c.checkOutput(); err != nil {
		return err
	}
	temp, err := os.CreateTemp(filepath.Dir(c.Output), filepath.Base(c.Output)+".*.partial")
	if err != nil {
		return fmt.Errorf("failed to create the export file: %w", err)
	}
	defer os.Remove(temp.Name()) //nolint:errcheck // it does not exist after the rename
	if err = write(temp); err == nil {
		err = temp.Sync()
	}
	// The output file may have been created during the export.
	if err := cmp.Or(err, temp.Close(), c.checkOutput()); err != nil {
		return err
	}
	return os.Rename(temp.Name(), c.Output)
}

func (c *dlqExportCmd) checkOutput() error {
	info, err := os.Lstat(c.Output)
	switch {
	case os.IsNotExist(err):
		return nil
	case err != nil:
		return err
	case !info.Mode().IsRegular():
		return protocol.Errorf(protocol.CodeInvalidArgs, "%s is not a regular file: name the file to create, or omit --output to write to stdout", c.Output)
	case !c.Overwrite:
		return protocol.Errorf(protocol.CodeConflict, "%s already exists: choose another name, or replace it with --overwrite", c.Output)
	}
	return nil
}
