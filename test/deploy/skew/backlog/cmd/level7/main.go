// Command level7 takes one step in filling a mesh with the state of format level 7. Its arguments are the mesh's URL, a key
// file and one of these steps:
//
//	jobs       prints the ids of the finished jobs
//	runs
//	old
//	new TICKS  prints "filled", and then keeps a handler running; TICKS is a level7.Ticks in JSON
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/test/deploy/skew/backlog/level7"
)

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	err := fill(ctx, os.Args[1], os.Args[2], os.Args[3])
	cancel()
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func fill(ctx context.Context, url, nkey, step string) error {
	switch old := level7.NewOld(url, nkey); step {
	case "jobs":
		ids, err := old.FinishJobs(ctx)
		fmt.Fprint(os.Stdout, strings.Join(ids, " "))
		return errors.Join(err, old.Close(ctx))
	case "runs":
		return errors.Join(old.FinishRuns(ctx), old.Close(ctx))
	case "old":
		return errors.Join(old.FillOld(ctx), old.Close(ctx))
	case "new":
		return fillNew(ctx, url, nkey, os.Args[4])
	default:
		return fmt.Errorf("unknown step %q", step)
	}
}

func fillNew(ctx context.Context, url, nkey, encodedTicks string) error {
	var ticks level7.Ticks
	if err := json.Unmarshal([]byte(encodedTicks), &ticks); err != nil {
		return err
	}
	stop, err := level7.New(url, nkey, ticks).FillNew(ctx)
	if err != nil {
		return err
	}
	fmt.Fprintln(os.Stdout, "filled")
	<-ctx.Done()
	return errors.Join(ctx.Err(), stop())
}
