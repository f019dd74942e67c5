package main

import (
	"context"
	"errors"
	"net/url"
	"os"
	"time"

	natsd "github.com/nats-io/nats-server/v2/server"

	"github.com/waybill-mq/waybill/cmd/waybill/up"
)

type serveRawCommand struct {
	Sync up.Sync   `help:"Fsync policy: always (before each publish is acknowledged) or an interval such as 2m."`
	Data string    `required:""`
	Node nodeFlags `embed:""`
}

// Run starts a NATS server with JetStream, using default settings except for fsync.
func (c *serveRawCommand) Run(context.Context) error {
	o := &natsd.Options{
		Host: "127.0.0.1", Port: -1, NoSigs: true, JetStream: true, StoreDir: c.Data,
		SyncAlways: c.Sync == 0, SyncInterval: time.Duration(c.Sync),
	}
	if c.Node.Name != "" {
		host, port, err := up.SplitAddress("cluster", c.Node.ClusterListen)
		if err != nil {
			return err
		}
		o.ServerName, o.Cluster = c.Node.Name, natsd.ClusterOpts{Name: "raw", Host: host, Port: port}
		for _, peer := range c.Node.Peers {
			o.Routes = append(o.Routes, &url.URL{Scheme: "nats-route", Host: peer})
		}
	}
	s, err := natsd.NewServer(o)
	if err != nil {
		return err
	}
	s.Start()
	if !s.ReadyForConnections(time.Minute) {
		return errors.New("NATS server did not become ready")
	}
	return serveCommands(s.ClientURL(), nil, os.Stdin, os.Stdout)
}
