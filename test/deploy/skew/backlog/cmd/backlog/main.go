// Command backlog fills an empty mesh with unfinished work, and prints the id of a finished job. Its arguments are the
// mesh's URL and a key file.
package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/waybill-mq/waybill/test/deploy/skew/backlog"
)

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	id, err := backlog.New(os.Args[1], os.Args[2]).Fill(ctx)
	cancel()
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	fmt.Fprint(os.Stdout, id)
}
