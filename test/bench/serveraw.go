package main

import (
	"context"
	"errors"
	"os"
	"time"

	natsd "github.com/nats-io/nats-server/v2/server"

	"github.com/waybill-mq/waybill/cmd/waybill/up"
)

type serveRawCommand struct {
	Sync up.Sync `help:"Fsync policy: always (before each publish is acknowledged) or an interval such as 2m."`
	Data string  `required:""`
}

// Run starts a NATS server with JetStream, using default settings except for fsync.
func (c *serveRawCommand) Run(context.Context) error {
	s, err := natsd.NewServer(&natsd.Options{
		Host: "127.0.0.1", Port: -1, NoSigs: true, JetStream: true, StoreDir: c.Data,
		SyncAlways: c.Sync == 0, SyncInterval: time.Duration(c.Sync),
	})
	if err != nil {
		return err
	}
	s.Start()
	if !s.ReadyForConnections(time.Minute) {
		return errors.New("NATS server did not become ready")
	}
	return serveCommands(s.ClientURL(), os.Stdin, os.Stdout)
}
