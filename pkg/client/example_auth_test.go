package client_test

// Unlike those in example_test.go, this example is only compiled, because it needs credentials.

import (
	"context"
	"log"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/natsauth"
)

// A worker logs in to a secured mesh with the key file that `waybill user add` wrote, and acts as
// the user that the file names. It runs until that user's credentials are revoked or expire.
func ExampleAuth() {
	ctx := context.Background()
	c, err := client.Connect(ctx, "tls://mesh.example.com:4222", client.Auth(natsauth.Options{NKey: "thumbnails.nk", CA: "ca.pem"}))
	if err != nil {
		log.Fatal(err) // FORBIDDEN for rejected credentials or an untrusted certificate
	}
	defer c.Close(ctx)

	_, err = c.Work(ctx, "run-1", "thumbnails", func(context.Context, *client.Delivery) error { return nil })
	if err != nil {
		log.Fatal(err) // FORBIDDEN if the user may not use the execution run-1
	}
	<-c.Done()
	log.Print(c.Err())
}
