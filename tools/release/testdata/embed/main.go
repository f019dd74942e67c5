// This program embeds a mesh from outside the repository, publishes a message, and prints the identity
// of the mesh's router.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/cmd/waybill/up"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/services/router"
)

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	defer cancel()
	mesh, err := up.Start(ctx, up.Options{
		Listen: "127.0.0.1:0", HTTP: "127.0.0.1:0", Shards: 1,
		Limits: router.Limits{QueueMessages: 10, QueueBytes: 1 << 20, StorageBytes: 1 << 30},
	})
	if err != nil {
		log.Fatal(err)
	}
	if err := errors.Join(publish(ctx, mesh.NATS()), printRouter(ctx, mesh.NATS()), mesh.Stop(ctx)); err != nil {
		log.Fatal(err)
	}
}

func publish(ctx context.Context, url string) error {
	c, err := client.Connect(ctx, url)
	if err != nil {
		return err
	}
	_, err = c.Publish(ctx, client.Queue("run-1", "orders"), []byte("{}"))
	return errors.Join(err, c.Close(ctx))
}

func printRouter(ctx context.Context, url string) error {
	nc, err := nats.Connect(url, nats.Timeout(time.Minute))
	if err != nil {
		return err
	}
	defer nc.Close()
	reply, err := nc.RequestWithContext(ctx, "$SRV.PING.waybill-router", nil)
	if err == nil {
		fmt.Println(string(reply.Data))
	}
	return err
}
