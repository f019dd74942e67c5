// Command sdkclient connects to the mesh at the URL in its argument. It serves an sdkclient.Remote on
// its standard input and output.
package main

import (
	"context"
	"fmt"
	"io"
	"os"

	"github.com/waybill-mq/waybill/test/harness/sdkclient"
)

func main() {
	conn := struct {
		io.Reader
		io.WriteCloser
	}{os.Stdin, os.Stdout}
	if err := sdkclient.Serve(context.Background(), os.Args[1], conn); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
