// Command waybill runs and operates a Waybill mesh.
package main

import (
	"os"

	"github.com/waybill-mq/waybill/cmd/waybill/internal/cli"
	"github.com/waybill-mq/waybill/internal/daemon"
)

var version string // set by the build

func main() { os.Exit(cli.Main(daemon.Version(version))) }
